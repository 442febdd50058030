# Every target installs its dependencies into .venv, again whenever pyproject.toml or constraints.txt changes.
# To name a Python 3.14 that is not on the PATH: make PYTHON=/opt/python/bin/python3 run

PYTHON ?= python3
VENV := .venv
PY := $(VENV)/bin/python
SHELL := bash
.SHELLFLAGS := -o pipefail -c
# The Python of .python-version comes from conda-forge, unless the machine has it with SQLite 3.35 or newer. Links
# are resolved, because those of an active $(VENV) are deleted before it is set up again.
PYTHON_VERSION := $(file < .python-version)
FOUND_PYTHON := $(shell for name in '$(PYTHON)' python$(PYTHON_VERSION) $(PY); do \
  "$$name" --version 2>/dev/null | grep -qF ' $(PYTHON_VERSION).' && \
  "$$name" -c 'import os, sqlite3, sys; assert sqlite3.sqlite_version_info >= (3, 35); \
    print(os.path.realpath(sys.executable))' 2>/dev/null && break; done)
SYSTEM_PYTHON := $(if $(findstring $(abspath $(VENV))/python/,$(FOUND_PYTHON)),,$(FOUND_PYTHON))
DOWNLOADED_PYTHON := $(if $(SYSTEM_PYTHON),,$(VENV)/python)
BASE_PYTHON := $(or $(SYSTEM_PYTHON),$(DOWNLOADED_PYTHON)/bin/python$(PYTHON_VERSION))
INSTALL := $(PY) -m pip install --disable-pip-version-check -c constraints.txt
# Shows pip's progress as one dot per package. Its errors go to stderr, and are not affected.
PROGRESS := { printf '  collecting packages '; while read -r line; do case $$line in \
  Collecting*) printf .;; 'Installing collected'*) printf '\n  installing';; esac; done; echo; }
# Stamp files: one for the runtime dependencies, one for the native init, and one per dependency group of pyproject.toml.
RUN := $(VENV)/.run
NATIVE_INIT := $(VENV)/.native-init
GROUP := $(VENV)/.group-
DEV := $(addprefix $(GROUP),unit integration e2e lint)
# The parts of the website that are built. The gateway serves them from here, and the wheel includes them.
EDITOR := src/accord/gateway/web/static/editor.js
EDITOR_SOURCES := editor/editor.js editor/package.json editor/package-lock.json
DOCS_SITE := src/accord/gateway/web/static/docs
DOCS_SOURCES := $(shell find docs src/accord/client src/accord/futures src/accord/grader -type f ! -name '*.pyc') $(wildcard *.md examples/*.md)
# Their tools have an environment of their own, so that the website is built while pip fills $(VENV).
WEBSITE := $(VENV)/website
WEBSITE_TOOLS := $(WEBSITE)/tools/.installed
WEBSITE_PY := PYTHONPATH=src $(WEBSITE)/tools/bin/python
# Node comes from conda-forge, unless the machine has npm and Node 26 or newer.
HAS_NODE := $(shell command -v npm >/dev/null && node --version 2>/dev/null | awk -F '[v.]' '$$2 >= 26')
NODE := $(if $(HAS_NODE),,$(WEBSITE)/node)
# Unlike pip, Node ignores the certificates that the system or SSL_CERT_FILE adds, such as a proxy's.
NODE_EXTRA_CA_CERTS ?= $(or $(SSL_CERT_FILE),$(wildcard /etc/ssl/certs/ca-certificates.crt))
NPM := $(if $(NODE),PATH="$(abspath $(NODE))/bin:$$PATH" NODE_EXTRA_CA_CERTS='$(NODE_EXTRA_CA_CERTS)' )npm --loglevel=error --no-audit --no-fund --no-update-notifier
# Draws the diagrams of the documentation.
MERMAID_VERSION := 13.0.0
MERMAID := $(WEBSITE)/mermaid-$(MERMAID_VERSION).js
RELEASE := $(DEV) $(VENV)/.clients $(GROUP)release $(GROUP)dist
# What make test runs beside the unit tests, and make test-gate leaves out.
CORE_TESTS := tests/e2e/test_readme.py \
  tests/integration/sandbox/test_sandbox.py tests/integration/sandbox/test_attacks.py \
  tests/integration/executor/test_prepared_cases.py tests/integration/executor/test_resident_tester.py::test_the_tester_stays_after_a_usual_test \
  tests/integration/stores/test_store.py::TestSqliteStore tests/integration/stores/test_blobs.py::TestFileBlobs \
  tests/integration/stores/test_old_formats.py::TestSqlite tests/integration/repo/test_docs.py tests/integration/repo/test_tree.py
DIRS := .
MINUTES ?= 60
# Number of parallel test workers. Tests often wait, so the default is one more than
# two cores. 0 runs the tests serially.
WORKERS ?= 3
coverage: WORKERS = 2
# Each file or group of tests stays on one worker; tests/conftest.py sets their order.
# A worker that the watchdog ends is not replaced, because its successor would get the same test.
PYTEST = $(PY) -m pytest -n $(WORKERS) --dist loadgroup --no-loadscope-reorder --max-worker-restart 0 -rfE --durations 15

.DEFAULT_GOAL := help
# Concurrent pip runs must not write to the same .venv. Only the goals of CONCURRENTLY are known not to.
CONCURRENTLY := $(MAKE) --no-print-directory --silent --jobs 4 IS_CONCURRENT=yes PYTHON='$(BASE_PYTHON)'
ifndef IS_CONCURRENT
.NOTPARALLEL:
endif
.PHONY: help setup installed runtime setup-dev bwrap programs run test-unit test-core test test-gate test-offline test-release coverage soak chaos lint format website server-parts native-init editor docs dist bench deps-system debian-packages clean

help: ## List the targets
	@echo 'make TARGET, where TARGET is one of'
	@sed -n 's/^\([a-z-]*\):.*## /\1\t/p' Makefile | awk -F '\t' '{ printf "  %-12s %s\n", $$1, $$2 }'

setup: installed ## Create .venv with the runtime dependencies, and build the website
	@echo 'Accord is ready. Run a program: $(VENV)/bin/accord run FILE. Start the website: make run'

installed: | $(DOWNLOADED_PYTHON)
	@$(CONCURRENTLY) runtime $(WEBSITE)/.tried

runtime: bwrap $(NATIVE_INIT)
	@[ ! -e $(WEBSITE)/.tried.new ] || echo '  waiting for the website'

setup-dev: $(DEV) programs ## Add the development tools: linters, a browser driver, etcd, MongoDB

$(VENV)/python:
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 11))' || { echo \
	  'Accord needs Python $(PYTHON_VERSION), or Python 3.11 or newer to download it. Choose one: make PYTHON=...' >&2; exit 1; }
	@echo 'Downloading Python $(PYTHON_VERSION) from conda-forge into $@ (190 MB) ...'
	@$(PYTHON) -m venv --clear $@-installer
	@$@-installer/bin/python -m pip install --disable-pip-version-check --quiet -c constraints.txt py-rattler
	@PYTHONPATH=src $@-installer/bin/python -m accord.programs.conda_forge $@.new '$(abspath $@)' '' 'python $(PYTHON_VERSION).*'
	@rm -r $@-installer
	@# It must trust the same certificates as the machine's Python, such as a proxy's.
	@bundle=$$($(PYTHON) -c 'import ssl; print(ssl.get_default_verify_paths().openssl_cafile)'); \
	  [ ! -e "$$bundle" ] || ln -sf "$$bundle" $@.new/ssl/cert.pem
	@mv $@.new $@

$(RUN): pyproject.toml constraints.txt .python-version | $(DOWNLOADED_PYTHON)
	@echo 'Setting up $(VENV) with the runtime dependencies (160 MB, about a minute) ...'
	@# venv would keep the links to a previous Python.
	@rm -f $(VENV)/bin/python*
	@'$(BASE_PYTHON)' -m venv $(VENV)
	@$(INSTALL) -e '.[server]' | $(PROGRESS)
	@echo '  compiling'
	@$(PY) -m compileall -q src
	@touch $@

# Extras of accord are read from the installed checkout.
$(GROUP)%: $(RUN)
	@echo 'Adding the dependency group "$*" to $(VENV) ...'
	@$(INSTALL) --group $* | $(PROGRESS)
	@touch $@

# Installs that a group cannot express. Only verl's reward function is tested, which needs none of its gigabytes of
# dependencies, and runs on a newer Python than they do.
$(VENV)/.clients: $(GROUP)system
	@$(INSTALL) --quiet --no-deps --ignore-requires-python verl
	@touch $@

# These do nothing if the programs are there. Without bubblewrap, the server explains what it can still do.
bwrap: $(RUN)
	@$(PY) -m accord admin install bwrap >/dev/null || true

# Without a C compiler, this downloads one and deletes it again. A failure is reported once.
$(NATIVE_INIT): src/accord/sandbox/guest/native_init.c | $(RUN)
	@echo '  building the native init'
	@$(PY) -m accord.sandbox.launch.native_library || echo 'Programs will start more slowly. See: accord doctor'
	@touch $@

programs: $(RUN)
	@$(PY) -m accord admin install || echo 'Tests that need the missing program will be skipped.'

run: installed ## Start a server on this machine and run the examples on it
	@$(PY) examples/run.py

test-unit: $(GROUP)unit ## Run the tests that start no process, server or sandbox
	$(PYTEST) tests/unit

test-core: $(DEV) bwrap ## Run the suites of the default store and sandbox, and the README's jobs
	$(PYTEST) $(CORE_TESTS)

test: lint bwrap ## Run lint, and the tests of test-unit and test-core
	$(PYTEST) tests/unit $(CORE_TESTS)

test-gate: $(DEV) $(VENV)/.clients programs $(EDITOR) test-offline ## Run the other integration and e2e tests, third-party clients and one cluster
	$(PYTEST) tests/integration tests/e2e tests/system -m 'not soak and not offline' $(addprefix --deselect ,$(CORE_TESTS))

# Only the files with the marker are collected, which saves most of the time.
test-offline: $(DEV) $(VENV)/.clients bwrap ## Run the tests that name outside hosts, in a network without a way out (as root)
	$(PY) -m tests.support.offline $(PYTEST) -m offline $$(grep -rl --include='*.py' mark.offline tests/integration tests/e2e tests/system)

# The training run on Kubernetes keeps all cores busy, so other tests would time out beside it.
KUBERNETES_DIRS = $(filter kubernetes%,$(patsubst .,kubernetes,$(DIRS)))
OTHER_DIRS = $(filter-out kubernetes%,$(DIRS))

test-release: $(RELEASE) programs website ## Run the slow tests, or some of their directories: DIRS="faults vm"
	$(if $(OTHER_DIRS),$(PYTEST) --ignore tests/release/kubernetes $(addprefix tests/release/,$(OTHER_DIRS)))
	$(if $(KUBERNETES_DIRS),$(PYTEST) $(addprefix tests/release/,$(KUBERNETES_DIRS)))

coverage: $(GROUP)unit $(GROUP)coverage ## Print the branch coverage of the unit tests
	$(PYTEST) tests/unit --cov --timeout 600

soak: $(RELEASE) programs ## Run the long-running variants of the tests
	ACCORD_SOAK_MINUTES=$(MINUTES) $(PY) -m pytest tests -m soak --timeout 0

chaos: $(RUN) programs ## Inject random faults into a new cluster, and check its guarantees: OPTIONS=--help
	@$(PY) -m tests.support.chaos $(OPTIONS)

lint: $(DEV) ## Check style, types and import layering
	$(PY) -m ruff check
	$(PY) -m ruff format --check
	@# On a busy machine, mypy gives up waiting for its workers to start, and exits with 2.
	$(PY) -m mypy --num-workers 2 || { [ $$? = 2 ] && $(PY) -m mypy; }
	$(VENV)/bin/lint-imports

format: $(GROUP)lint ## Format the code
	$(PY) -m ruff check --fix
	$(PY) -m ruff format

website: editor docs ## Build the website's code editor and documentation

# For setup.py. A native init that exists is kept, because that of an sdist is portable.
server-parts: website native-init

native-init: | $(WEBSITE_TOOLS)
	@$(WEBSITE_PY) -c 'import os; from accord.sandbox.launch.native_library import locate_prebuilt, main; \
	  locate_prebuilt(os.uname().machine).exists() or main([])'

# Accord works without these parts, so a failure is reported once, and not repeated at every start.
$(WEBSITE)/.tried: $(EDITOR_SOURCES) $(DOCS_SOURCES)
	@mkdir -p $(WEBSITE) && touch $@.new
	@echo "Building the website's editor and documentation ..."
	@$(MAKE) --keep-going website > $(WEBSITE)/build.log 2>&1 || \
	  echo 'The website lacks its editor or its documentation: see $(WEBSITE)/build.log. To try again: make website'
	@rm -rf $(WEBSITE)/tools $(WEBSITE)/node
	@mv $@.new $@

# The tools are large. Once deleted, they are installed again only if something must be built with them.
.SECONDARY: $(WEBSITE_TOOLS) $(WEBSITE)/node

$(WEBSITE_TOOLS): pyproject.toml constraints.txt .python-version | $(DOWNLOADED_PYTHON)
	@'$(BASE_PYTHON)' -m venv --clear $(@D)
	@$(WEBSITE_PY) -c 'import tomllib; file = tomllib.load(open("pyproject.toml", "rb")); \
	  print(*file["project"]["dependencies"], *file["dependency-groups"]["website"], sep="\n")' > $@.txt
	@$(WEBSITE)/tools/bin/python -m pip install --disable-pip-version-check --quiet --no-compile -c constraints.txt -r $@.txt
	@mv $@.txt $@ && touch $@

$(WEBSITE)/node: | $(WEBSITE_TOOLS)
	@$(WEBSITE_PY) -c 'import pathlib; from accord.programs.conda_forge import install_packages; \
	  install_packages(["nodejs 26.*"], pathlib.Path("$@"))'

editor: $(EDITOR) ## Build only the code editor

$(EDITOR): $(EDITOR_SOURCES) | $(NODE)
	cd editor && $(NPM) ci && $(NPM) run build -- --log-level=warning

docs: $(DOCS_SITE)/_static/mermaid.js ## Build only the documentation site, which the website shows under Docs
	@echo 'Open $(DOCS_SITE)/index.html, or Docs on the website.'

$(DOCS_SITE)/index.html: $(DOCS_SOURCES) $(WEBSITE_TOOLS)
	$(WEBSITE_PY) docs/site/build.py $(DOCS_SITE)

$(DOCS_SITE)/_static/mermaid.js: $(DOCS_SITE)/index.html $(MERMAID)
	@cp $(MERMAID) $@

# Only the bundle is needed. Installing the package would add over a hundred others.
$(MERMAID): | $(NODE)
	@mkdir -p $(WEBSITE)
	cd $(WEBSITE) && $(NPM) pack mermaid@$(MERMAID_VERSION) >/dev/null
	@tar -xzOf $(WEBSITE)/mermaid-$(MERMAID_VERSION).tgz package/dist/mermaid.min.js > $@.new
	@rm $(WEBSITE)/mermaid-$(MERMAID_VERSION).tgz && mv $@.new $@

# The wheel is built from the sdist, which shows that the sdist is complete.
dist: $(GROUP)dist website ## Build the sdist and the wheel into dist/, with the editor and the documentation site
	rm -rf dist
	PYTHONPATH=src $(PY) -m accord.sandbox.launch.native_library --portable
	$(PY) -m build --quiet

bench: $(DEV) programs ## Regenerate the table and the chart of docs/benchmarks.md
	$(PY) -m benchmarks --write $(PEERS)

# Tools for the full test suite: a browser, the Apache Thrift compiler, bubblewrap, etcd, networking, Docker, gVisor,
# Slurm, nginx, and the most common languages. The release tests install the others themselves.
TOOLS := chromium:chromium thrift:thrift-compiler make:make curl:curl gcc:gcc g++:g++ /usr/bin/python3:python3 perl:perl \
  node:nodejs npm:npm tsc:node-typescript javac:default-jdk-headless go:golang-go rustc:rustc ruby:ruby php:php-cli php:php-mbstring \
  php:php-bcmath php:php-gmp lua:lua5.4 mcs:mono-mcs Rscript:r-base-core sqlite3:sqlite3 pandoc:pandoc pdftocairo:poppler-utils \
  /usr/bin/pytest-3:python3-pytest /usr/share/java/junit-platform-console.jar:junit5 \
  /usr/bin/bwrap:bubblewrap etcd:etcd-server ip:iproute2 nft:nftables systemd-analyze:systemd \
  /usr/lib/systemd/user/dbus.socket:dbus-user-session \
  /usr/sbin/dockerd:docker.io runsc:runsc /usr/sbin/iptables:iptables mmdebstrap:mmdebstrap \
  skopeo:skopeo umoci:umoci docker-registry:docker-registry /usr/share/doc/busybox-static/copyright:busybox-static \
  newuidmap:uidmap /usr/sbin/mkfs.ext4:e2fsprogs /usr/sbin/nginx:nginx jq:jq strace:strace \
  /usr/sbin/slurmctld:slurmctld /usr/sbin/slurmd:slurmd sbatch:slurm-client /usr/sbin/munged:munge

# The Kubernetes and Docker API specifications, extracted from Debian's packages of their sources.
# Installing those packages would pull in hundreds of others.
APIS := /usr/local/share/accord-apis
API_PACKAGES := golang-github-docker-docker-dev golang-k8s-kube-openapi-dev

$(APIS):
	@if ! command -v apt-get >/dev/null || [ "$$(id -u)" != 0 ]; then \
	  echo 'The tests against published APIs need root on Debian, and are skipped.' >&2; exit 0; fi; \
	folder=$$(mktemp -d) && cd "$$folder" && apt-get update -q && apt-get download -q $(API_PACKAGES) && \
	for package in *.deb; do dpkg-deb -x "$$package" $@.new || exit 1; done && \
	mv $@.new $@ && rm -r "$$folder"

# No lock file: it would name the registry that was used.
NODE_PACKAGES := tests/support/node/node_modules/.installed

$(NODE_PACKAGES): tests/support/node/package.json | debian-packages
	cd tests/support/node && npm install --loglevel=error --engine-strict --no-package-lock --no-audit --no-fund --ignore-scripts
	@touch $@

deps-system: debian-packages $(NODE_PACKAGES) ## Install the Debian and npm packages for the full test suite (as root)

# Java's package fails to install without a directory for manual pages, which slim images lack.
debian-packages: $(APIS)
	@missing=; for pair in $(TOOLS); do \
	  command -v "$${pair%%:*}" >/dev/null || [ -f "$${pair%%:*}" ] || missing="$$missing $${pair##*:}"; done; \
	$(PYTHON) -c 'import ensurepip, venv' 2>/dev/null || missing="$$missing python3-venv"; \
	if [ -z "$$missing" ]; then echo 'All packages are installed.'; exit 0; fi; \
	if ! command -v apt-get >/dev/null; then \
	  echo "This system is not Debian. Install these packages manually:$$missing" >&2; exit 1; fi; \
	if [ "$$(id -u)" != 0 ]; then \
	  echo "Needs root. Run: sudo make deps-system   (installs:$$missing)" >&2; exit 1; fi; \
	export DEBIAN_FRONTEND=noninteractive; mkdir -p /usr/share/man/man1; \
	apt-get update -q && apt-get install -q -y --no-install-recommends $$missing

clean: ## Remove .venv, caches and build output
	rm -rf $(VENV) $(DOCS_SITE) $(EDITOR) editor/node_modules build dist .mypy_cache .ruff_cache .pytest_cache .hypothesis .coverage .import_linter_cache
	rm -f src/accord/sandbox/guest/*.so
	find . -name __pycache__ -type d -prune -exec rm -rf {} +
	find src -name '*.egg-info' -type d -prune -exec rm -rf {} +
