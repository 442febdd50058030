# The languages and libraries that code benchmarks assume, as an environment for the compatible APIs:
#
#   docker build -f deploy/benchmarks.Dockerfile -t benchmarks deploy
#   docker save -o benchmarks.tar benchmarks
#   accord up --compat --gateway-compat-environments sandboxfusion=benchmarks
#   accord env create benchmarks --image docker-archive:benchmarks.tar

FROM docker.io/library/debian:bookworm-slim
ARG TOOLCHAINS="default-jdk-headless g++ golang-go lua5.4 mono-mcs node-typescript nodejs perl \
    php-bcmath php-cli php-gmp php-mbstring python-is-python3 python3 r-base-core ruby ruby-test-unit rustc sqlite3"
COPY benchmark-libraries.sh /tmp/
RUN sh /tmp/benchmark-libraries.sh ${TOOLCHAINS} && rm -rf /tmp/* /var/lib/apt/lists/*
