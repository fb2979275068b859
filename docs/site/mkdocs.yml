# The documentation as a site: `make docs` puts it into build/site. docs/README.md is its front page, and pages.py makes its navigation.
site_name: marram
docs_dir: ..
site_dir: ../../build/site
exclude_docs: |
  /site/*.py
  /site/*.yml
hooks: [pages.py]
extra_css: [site/marram.css]
extra: {polyfills: [site/iframe-worker.js]}  # the search, in a site that is opened from a folder
use_directory_urls: false  # so that the site works from a folder

theme:
  name: material
  font: false  # nothing is fetched from elsewhere
  icon:
    logo: material/grass
  features: [navigation.tabs, navigation.sections, navigation.top, navigation.footer, content.code.copy, search.highlight, toc.follow]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      primary: green
      toggle: {icon: material/weather-night, name: dark}
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      primary: green
      toggle: {icon: material/weather-sunny, name: light}

plugins:
  - search:
      # Punctuation ends a word too. Otherwise a search for WAL would not find "(WAL)".
      separator: '[\s\-,:;()]+'
  - offline

markdown_extensions:
  - attr_list
  - pymdownx.highlight: {guess_lang: false}
  - pymdownx.superfences
  - tables
  - toc:
      permalink: true
      toc_depth: 3
      # As code hosts name headings.
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}

validation:
  links: {not_found: warn, anchors: warn, unrecognized_links: warn}
  nav: {omitted_files: warn}
