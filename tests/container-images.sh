#!/usr/bin/env bash
# Builds the images of the tool and of the template's program with the .NET SDK, and trains in their unpacked layers as the image's user.
# An empty base image stands in for Microsoft's, and this machine's system folders are mounted read-only.
# Needs a Release build of the checkout, root, curl, python3 and Debian's docker-registry.
set -euo pipefail
checkout=$(cd "$(dirname "$0")/.." && pwd)
work=$(mktemp -d)
cd "$work"
port=$(python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])')
registry=localhost:$port
manifest_type=application/vnd.docker.distribution.manifest.v2+json
export DOTNET_CONTAINER_INSECURE_REGISTRIES=$registry DOTNET_CLI_TELEMETRY_OPTOUT=1 DOTNET_NOLOGO=1 TMPDIR=$work no_proxy=localhost

echo "{version: 0.1, http: {addr: '127.0.0.1:$port'}, storage: {filesystem: {rootdirectory: '$work/registry'}}}" >registry.yaml
docker-registry serve registry.yaml >registry.log 2>&1 &
server=$!
trap 'kill $server; rm -rf --one-file-system "$work"' EXIT

request() {
    local path=$1
    shift
    curl --fail --silent --show-error --retry 20 --retry-connrefused --retry-delay 1 "$@" "http://$registry/v2/$path"
}

# query EXPRESSION: prints the items of a Python expression of the JSON value j on stdin, one per line.
query() {
    python3 -c "import json, sys; j = json.load(sys.stdin); print(*($1), sep='\n')"
}

push_empty_base() {
    local config='{"architecture":"amd64","os":"linux","config":{},"rootfs":{"type":"layers","diff_ids":[]},"history":[]}' digest upload
    digest=sha256:$(printf %s "$config" | sha256sum | cut -d' ' -f1)
    upload=$(request base/blobs/uploads/ -X POST -w '%header{location}')
    request "${upload#*/v2/}&digest=$digest" -X PUT -H 'Content-Type: application/octet-stream' --data-binary "$config"
    request base/manifests/latest -X PUT -H "Content-Type: $manifest_type" --data-binary "{\"schemaVersion\": 2, \"layers\": [],
        \"mediaType\": \"$manifest_type\",
        \"config\": {\"mediaType\": \"application/vnd.docker.container.image.v1+json\", \"size\": ${#config}, \"digest\": \"$digest\"}}"
}

# publish PROJECT BASE NAME OPTIONS...: builds an image, and unpacks the layer that it adds to its base.
publish() {
    local project=$1 base=$2 name=$3
    shift 3
    echo "== building the image $name"
    dotnet publish "$project" -c Release -v q -t:PublishContainer -p:ContainerRegistry="$registry" -p:ContainerRepository="$name" \
        -p:ContainerBaseImage="$registry/$base:latest" "$@"
    request "$name/manifests/latest" -H "Accept: $manifest_type" >manifest.json
    request "$name/blobs/$(query '[j["config"]["digest"]]' <manifest.json)" >config.json
    request "$name/blobs/$(query '[j["layers"][-1]["digest"]]' <manifest.json)" | tar --numeric-owner -xzC root
}

# Runs a command with the user, folder and environment of the latest image. The mounts are private, and end with the command.
run() {
    local settings
    mapfile -t settings < <(query '[j["config"]["User"], j["config"]["WorkingDir"], *j["config"]["Env"]]' <config.json)
    ((settings[0] > 0))
    # shellcheck disable=SC2016
    unshare --mount sh -ec '
        for system in usr etc bin sbin lib lib64; do mkdir -p root/$system; mount --bind -o ro /$system root/$system; done
        mount --rbind /dev root/dev
        mount -t proc proc root/proc
        exec chroot --userspec="$0:$0" root env -i -C "$@"' "${settings[@]}" OMP_NUM_THREADS=1 "$@"
}

mkdir -m 755 root root/dev root/proc
mkdir -m 1777 root/tmp
push_empty_base

publish "$checkout/src/Skein.Cli" base skein --no-build -p:PublishDir="$work/tool/"
run skein train digits --workers 2 --max-steps 20 --json | tail -n 1 | query '[j["world_size"], j["steps"]]' | xargs | grep -x '2 20'

# The template, with the checkout's projects in place of the packages.
cp -r "$checkout/src/Skein.Templates/content/skein-train" program
sed -Ei "s|PackageReference Include=\"(Skein[^\"]*)\" Version=\"[^\"]*\"|ProjectReference Include=\"$checkout/src/\1/\1.csproj\"|" \
    program/SkeinTrain.csproj
publish program skein train --no-dependencies -p:BuildProjectReferences=false
run skein launch -n 2 -- dotnet SkeinTrain.dll | grep '2 ranks, 1000 steps'
test -f root/app/model.dat
echo "Both images passed."
