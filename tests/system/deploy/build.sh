#!/bin/sh
# Builds what the tests of the deployment files run, without a container engine or a registry. As
# root, in the checkout: unshare --mount tests/system/deploy/build.sh
#
#   build/deploy/base        Debian 13 with its Python 3.13, which stands in for python:3.13-slim
#   build/deploy/machine     the same with systemd, HAProxy and a name server
#   build/deploy/image       the files of deploy/docker/Dockerfile, with marram not compiled
#   build/deploy/image.json  that image's settings
#
# The first two are made once.
set -eu
out=$PWD/build/deploy
python=python3,python3-venv,python-is-python3,ca-certificates
certificates=/etc/ssl/certs/ca-certificates.crt

debian() {
    test ! -d "$out/$1" || return 0
    rm -rf --one-file-system "$out/unfinished"
    debootstrap --variant=minbase --include="$2" trixie "$out/unfinished" >/dev/null
    rm "$out"/unfinished/var/cache/apt/archives/*.deb
    mv "$out/unfinished" "$out/$1"
}

buildah() {
    command buildah --root "$out/layers" --runroot "$out/layers/run" --storage-driver overlay "$@"
}

mkdir -p "$out"
debian base $python
debian machine $python,systemd,systemd-sysv,libnss-systemd,dbus,procps,haproxy,dnsmasq-base
rm -rf --one-file-system "$out/layers" "$out/image" "$out/image.json"

# pip trusts the same authorities in there as on this machine.
cp $certificates "$out/base$certificates"
base=$(buildah from scratch)
cp -a "$out/base/." "$(buildah mount "$base")"
buildah config --env PATH=/usr/sbin:/usr/bin --env PIP_CERT=$certificates "$base"
buildah commit --quiet "$base" python:3.13-slim

sed s/MARRAM_REQUIRE_COMPILED=1/MARRAM_PURE=1/ deploy/docker/Dockerfile >"$out/Dockerfile"
buildah build --pull-never --isolation chroot --format docker --tag marram \
    --ignorefile deploy/docker/Dockerfile.dockerignore --file "$out/Dockerfile" .
cp -a "$(buildah mount "$(buildah from --pull-never marram)")" "$out/image"
buildah inspect --type image marram >"$out/image.json"
