// The user's current view: #/view?name=value&... in the URL, so that it can be bookmarked and shared.
//
// Owns reading and writing it. Values are escaped by who has them (idOf() in bytes.js).

/** {view, params}: the names' values as they stand in the URL. */
export function here() {
  const [path, query = ""] = location.hash.replace(/^#\/?/, "").split("?");
  const pairs = query.split("&").filter(Boolean).map((pair) => {
    const at = pair.indexOf("=");
    return [pair.slice(0, at), pair.slice(at + 1)];
  });
  return { view: path, params: Object.fromEntries(pairs) };
}

/** The link to a view. Parameters that are undefined are left out. */
export function linkOf(view, params = {}) {
  const pairs = Object.entries(params).filter(([, value]) => value !== undefined);
  const query = pairs.map(([name, value]) => `${name}=${value}`).join("&");
  return `#/${view}${query && `?${query}`}`;
}

/** Go there. replace: without a step in the history. */
export function go(view, params = {}, replace = false) {
  const hash = linkOf(view, params);
  if (!replace) {
    location.hash = hash;
  } else {
    history.replaceState(null, "", hash);
    dispatchEvent(new HashChangeEvent("hashchange"));
  }
}
