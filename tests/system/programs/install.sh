#!/bin/sh
# Installs those of Debian's packages for `make test-programs` that are missing, or says which are.
set -e

missing=
for package in iproute2 nftables vde-switch vde-wirefilter haproxy redis-server \
    ruby-sidekiq php-cli php-redis php-predis golang-go golang-gopkg-redis.v5-dev \
    golang-github-gomodule-redigo-dev golang-github-fzambia-sentinel-dev; do
    dpkg-query --show --showformat '${Status}' $package 2>/dev/null | grep -q 'ok installed' ||
        missing="$missing $package"
done
command -v npm >/dev/null || missing="$missing npm"
test -n "$missing" || exit 0

if [ "$(id -u)" != 0 ] || ! command -v apt-get >/dev/null; then
    echo "make test-programs needs root, and these packages of Debian 12:$missing" >&2
    exit 1
fi
apt-get update -qq
DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends $missing >/dev/null
