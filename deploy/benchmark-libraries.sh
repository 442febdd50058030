#!/bin/sh
# Installs the libraries and test frameworks that code benchmarks assume, as SandboxFusion's image does.
# Run it as root on an executor with Debian 12 or later, or while you build an image.
# Its arguments are further Debian packages. Afterwards, "accord doctor" lists nothing as missing.
set -eu
PREFIX=${PREFIX:-/usr/local}
export DEBIAN_FRONTEND=noninteractive

apt-get update -q
apt-get install -qy --no-install-recommends "$@" \
    bc ca-certificates python3-venv \
    python3-numpy python3-pytest python3-requests \
    libboost-dev libssl-dev \
    libjavatuples-java junit5 \
    golang-github-stretchr-testify-dev \
    libtest-deep-perl libdata-compare-perl \
    lua-unit \
    node-lodash

# Debian's Jest conflicts with any Node.js but Debian's own.
command -v jest || apt-get install -qy --no-install-recommends jest ||
    npm install --global --prefix "$PREFIX" jest@29

# Debian has no .NET, so this is conda-forge's. Without it, C# programs run on Mono, which has C# 7.
if ! command -v dotnet; then
    installer=$(mktemp -d)
    python3 -m venv "$installer"
    "$installer/bin/pip" install --quiet --no-cache-dir py-rattler
    "$installer/bin/python" - "$PREFIX/lib/dotnet-sdk" "$installer/cache" <<'END'
import asyncio, pathlib, sys
import rattler

async def install_dotnet(prefix, cache):
    gateway, platform = rattler.Gateway(cache_dir=cache / "index"), rattler.VirtualPackage.detect()
    records = await rattler.solve(["conda-forge"], ["dotnet 8.*"], gateway=gateway, virtual_packages=platform)
    await rattler.install(records, prefix, cache_dir=cache / "packages", show_progress=False)

asyncio.run(install_dotnet(*map(pathlib.Path, sys.argv[1:])))
END
    rm -r "$installer"
    mkdir -p "$PREFIX/bin"
    ln -sf ../lib/dotnet-sdk/lib/dotnet/dotnet "$PREFIX/bin/dotnet"
fi
