# One image for all roles; the command selects the role:
#
#   docker build -f deploy/Dockerfile -t accord:0.7.0 .
#   docker run accord:0.7.0 node run judicator --help
#
# Judicators and gateways run no programs, so they can use an image without compilers: --target servers
#
# The image contains mongod, which has its own license, the Server Side Public License.

# Debian's Python and Node.js are too old, so these are conda-forge's.
FROM docker.io/library/debian:bookworm-slim AS build
RUN apt-get update \
 && apt-get install -y --no-install-recommends ca-certificates python3 python3-venv
# Listed explicitly, so that a stray key file never ends up in a layer or the build cache.
COPY .python-version constraints.txt LICENSE pyproject.toml README.md /src/
COPY src /src/src
RUN python3 -m venv /opt/installer \
 && /opt/installer/bin/pip install --no-cache-dir -c /src/constraints.txt py-rattler \
 && export PYTHONPATH=/src/src PYTHONDONTWRITEBYTECODE=1 \
 && /opt/installer/bin/python -m accord.programs.conda_forge /opt/node /opt/node '' 'nodejs 26.*' \
 && /opt/installer/bin/python -m accord.programs.conda_forge /opt/python /opt/python '' "python $(cat /src/.python-version).*" \
 && ln -sf /etc/ssl/certs/ca-certificates.crt /opt/python/ssl/cert.pem
COPY editor/editor.js editor/package.json editor/package-lock.json /src/editor/
RUN cd /src/editor \
 && export PATH="/opt/node/bin:$PATH" NODE_EXTRA_CA_CERTS=/etc/ssl/certs/ca-certificates.crt \
 && npm ci --no-audit --no-fund \
 && npm run build
# Tools that judicators need to start and stop executors. Without Kubernetes, the image is 130 MB smaller.
ARG SCALERS="kubernetes,swarm"
RUN /opt/python/bin/python3 -m venv /opt/accord \
 && /opt/accord/bin/pip install --no-cache-dir -c /src/constraints.txt "/src[server${SCALERS:+,$SCALERS}]"
# The services cannot write there, so they would compile the standard library at every start.
RUN /opt/python/bin/python3 -m compileall -q -x /test/ /opt/python/lib/python3.*/
# An executor needs this for its full speed if TOOLCHAINS has no C compiler.
RUN /opt/accord/bin/python -m accord.sandbox.launch.native_library
# Debian has no MongoDB, and MongoDB's own image is built for a newer C library. This one is conda-forge's.
# Neither its sharding router nor the installer is needed later, and they take 230 MB.
RUN /opt/accord/bin/accord admin install mongod \
 && rm /usr/local/lib/accord/mongod-*/bin/mongos \
 && /opt/accord/bin/pip uninstall --yes py-rattler

# Debian 12's etcd 3.4 is no longer supported. Debian 13 has 3.5, the only series that reads 3.4's data.
FROM docker.io/library/debian:trixie-slim AS etcd
RUN apt-get update \
 && apt-get download etcd-server \
 && dpkg-deb --extract etcd-server_*.deb /etcd

FROM docker.io/library/debian:bookworm-slim AS system
# A named volume mounted at /var/lib/accord inherits this owner.
RUN apt-get update \
 && apt-get install -y --no-install-recommends \
    ca-certificates tini \
 && rm -rf /var/lib/apt/lists/* \
 && useradd --uid 10001 --home-dir /var/lib/accord --create-home accord \
 && chmod 0700 /var/lib/accord \
 && install --directory --owner accord --group accord --mode 0700 /srv/authority /srv/tokens /srv/executor
COPY --from=etcd /etcd/usr/bin/etcd /usr/bin/etcd
COPY --from=etcd /etcd/usr/share/doc/etcd-server/copyright /usr/share/doc/etcd-server/
COPY --from=build /opt/python /opt/python
COPY --from=build /usr/local/lib/accord /usr/local/lib/accord
ENV PATH=/opt/accord/bin:/usr/local/bin:/usr/bin:/bin ACCORD_DATA=/var/lib/accord
# website and API, judicator, debug service; etcd client and peer ports; MongoDB
EXPOSE 7000 7001 7002 2379 2380 27017
# A node may wait indefinitely for its peers, so do not restart it for being unhealthy.
HEALTHCHECK --interval=30s --timeout=20s --start-period=2m CMD ["accord", "node", "status", "--local"]
STOPSIGNAL SIGTERM
# tini reaps orphaned processes.
ENTRYPOINT ["tini", "--", "accord"]
CMD ["--help"]

FROM system AS servers
COPY --from=build /opt/accord /opt/accord
USER 10001:10001

FROM system
# Compilers and runtimes for tasks. Optional languages, a few hundred megabytes each: perl nodejs ruby
# default-jdk-headless golang-go rustc
ARG TOOLCHAINS="gcc g++ make python3"
# They convert the LaTeX and PDF statements of uploaded problem packages, and take 200 MB.
ARG CONVERTERS="pandoc poppler-utils"
RUN apt-get update \
 && apt-get install -y --no-install-recommends bubblewrap libcap2-bin python3 uidmap ${TOOLCHAINS} ${CONVERTERS} \
 && rm -rf /var/lib/apt/lists/*
# The ids for the users in workspaces and autograders. An executor takes the first range if its container has
# those ids. A pod with a user namespace has only 0 to 65535, so it takes the second.
# An executor that uses them runs without no-new-privileges. No program is therefore setuid, and the two that
# map the ids get one capability each.
RUN printf 'accord:%s\n' 1878982656:65536 10002:55532 | tee /etc/subuid > /etc/subgid \
 && find / -xdev -type f -perm /6000 -exec chmod ug-s {} + \
 && /usr/sbin/setcap cap_setuid=ep /usr/bin/newuidmap cap_setgid=ep /usr/bin/newgidmap
COPY --from=build /opt/accord /opt/accord
USER 10001:10001
