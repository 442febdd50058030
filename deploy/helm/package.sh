#!/bin/sh
# Packages the chart with a default for image.repository: package.sh registry.example/accord dist
set -eu
usage="Usage: package.sh IMAGE_REPOSITORY DIRECTORY"
repository=${1:?$usage}
destination=${2:?$usage}
chart=$(dirname "$0")/accord
scratch=$(mktemp -d)
trap 'rm -r "$scratch"' EXIT

cp -R "$chart" "$scratch"
sed "s|^  repository: accord\$|  repository: $repository|" "$chart/values.yaml" > "$scratch/accord/values.yaml"
helm package "$scratch/accord" --destination "$destination"
