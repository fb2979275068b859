# The targets for the tests of the whole system, and for running other tests in special environments.
# The root's Makefile includes this file, so call them there: `make test-network`. Paths start there, too.
SUITES := test-adapters test-benchmarks test-bucket test-console test-deploy test-grpc-clients \
	test-guarantees test-hosts test-interpreted test-macos test-network test-oldest test-programs \
	test-sanitized test-soak test-upgrade test-wear test-windows stress coverage
.PHONY: $(SUITES) debian-programs tools pictures

SEEDS ?= ci
stress: install ### Run the whole product in combinations that seeds draw. SEEDS: such as 7, 1-1000 or ci.
	$(BIN)/python -m tests.system.stress $(SEEDS) $(ARGS)

# The oldest packages have a folder of their own.
$(VENV)/oldest/.made: pyproject.toml | $(VENV)/.made
	rm -rf $(@D) && mkdir $(@D)
	grep -E '^(server|grpc) = ' $< | tr '"' '\n' | sed -n 's/>=/==/p' >$(@D)/pins.txt
	$(UNLOCKED_PIP) --no-warn-conflicts --target $(@D) --requirement $(@D)/pins.txt
	@touch $@

test-oldest: $(VENV)/.has-test $(VENV)/oldest/.made ### Test HTTP and gRPC with the oldest packages that pyproject.toml allows.
	PYTHONPATH=$(abspath $(VENV))/oldest $(BIN)/python $(PYTEST) -n 2 \
	    $(or $(ARGS),-m 'not slow' $(patsubst %,tests/server/test_%.py,http http_command grpc grpc_http2 grpc_room))

# Node's gRPC client and an older grpcio have a folder of their own. The newest Pythons have no wheel
# of that grpcio, so its test may skip.
GRPC_CLIENTS := $(abspath $(VENV))/grpc-clients

$(GRPC_CLIENTS)/.made: tests/system/grpc_clients/package.json | $(VENV)/.made
	@command -v npm >/dev/null || { echo "Node's gRPC client needs npm: apt install npm" >&2; exit 1; }
	rm -rf $(@D) && mkdir -p $(@D) && cp $< $(@D)
	cd $(@D) && npm install --silent --no-fund --no-audit --ignore-scripts --omit=optional
	$(UNLOCKED_PIP) --no-warn-conflicts --only-binary :all: --target $(@D) grpcio==1.71.0 || \
	    echo 'grpcio 1.71.0 is left out' >&2
	@touch $@

test-grpc-clients: $(VENV)/.has-test $(GRPC_CLIENTS)/.made ### Test gRPC with Node's client and an older grpcio. It needs npm.
	TEST_GRPC_CLIENTS=$(GRPC_CLIENTS) $(BIN)/python $(PYTEST) -n 2 -rfEs $(or $(ARGS),tests/system/grpc_clients)

test-console: install $(VENV)/.has-page-tests ### Test the web console in Chromium, also behind nginx.
	$(BIN)/python $(PYTEST) -n 2 -rfEs $(or $(ARGS),tests/system/console)

# The compiled code under AddressSanitizer and UBSan, in a copy of the package. It fails if any
# process has written a report, also one whose end no test has looked at.
SANITIZED := $(abspath build/sanitized)
SANITIZE  := -fsanitize=address,undefined -fno-omit-frame-pointer
FUZZERS   := tests/foundation/protocol tests/foundation/coding tests/server/test_grpc_fuzz.py \
             tests/storage/engines/memory/test_freeing.py
CONFIGURED = $(shell $(BIN)/python -c 'import sysconfig; print("$(1)".format_map(sysconfig.get_config_vars()))')

# It runs with the runtime of conda-forge's GCC, if that is there. GCC 12's does not lock its allocator
# for a fork(), so the child of a process with threads can hang in malloc().
$(BIN)/python-sanitized: tests/instrumented/python.c | $(VENV)/gcc/bin/gcc
	$(CC) $(SANITIZE) -DREPORTS='"$(SANITIZED)/reports/report"' $< -o $@ $(call CONFIGURED,\
	    -I{INCLUDEPY} -L{LIBDIR} -L{LIBPL} -Xlinker -rpath={LIBDIR} -lpython{LDVERSION} {LIBS} {SYSLIBS} \
	    {LINKFORSHARED}) -Wl,--no-as-needed -lstdc++ -Xlinker -rpath=$(abspath $(VENV))/gcc/lib

# Optimized, or with the checks inline, the build would take five times as long.
test-sanitized: $(VENV)/.has-test $(BIN)/python-sanitized ### Test the compiled code under AddressSanitizer and UBSan.
	CFLAGS='$(SANITIZE) -fwrapv -O0 --param asan-instrumentation-with-call-threshold=0' \
	    MARRAM_REQUIRE_COMPILED=1 $(BIN)/python setup.py --quiet build \
	    --build-lib $(SANITIZED)/lib --build-temp $(SANITIZED)/objects
	rm -rf $(SANITIZED)/reports && mkdir $(SANITIZED)/reports
	export PYTHONPATH=$(SANITIZED)/lib; \
	$(BIN)/python-sanitized -m pytest -n 2 --timeout 900 $(or $(ARGS),$(FUZZERS)) && \
	$(BIN)/python-sanitized -m tests.system.stress $(SEEDS) --jobs 2; failed=$$?; \
	! grep -r '' $(SANITIZED)/reports && exit $$failed

# Coverage is measured interpreted, in all processes of the tests.
MEASURED := $(abspath build/coverage)

coverage: export COVERAGE_FILE = $(MEASURED)/data/coverage
coverage: $(VENV)/.has-dev ### Measure which branches the tests reach, into build/coverage/html.
	rm -rf $(MEASURED) && mkdir -p $(MEASURED)/data && cp pyproject.toml $(MEASURED)
	MARRAM_PURE=1 $(BIN)/python setup.py --quiet build --build-lib $(MEASURED)
	cp tests/instrumented/measured.py $(MEASURED)/marram/_measured.py
	echo 'import marram._measured' >> $(MEASURED)/marram/compiled.py
	PYTHONPATH=$(MEASURED) $(BIN)/python -m pytest $(SPREAD) --timeout 600 $(APART) --ignore=tests/repo \
	    $(ARGS); failed=$$?; \
	$(BIN)/coverage combine --quiet && $(BIN)/coverage html --quiet --directory $(MEASURED)/html && \
	$(BIN)/coverage report && exit $$failed

# What other projects ask of what plugs into them, asked of marram.adapters. These projects and their
# tests are in an environment of their own. VERSIONS=oldest takes those that pyproject.toml names.
# TEST_DEPTH=0.2 is the short form, without LangGraph's own tests.
IS_OLDEST   := $(filter oldest,$(VERSIONS))
IS_LONG     := $(filter-out 0%,$(or $(TEST_DEPTH),1))
ADAPTERS    := .venv-adapters$(if $(IS_OLDEST),-oldest)
ADAPTERS_PIP = MARRAM_PURE=1 $(ADAPTERS)/bin/python -m pip install --quiet --disable-pip-version-check \
	--no-compile $(if $(IS_OLDEST),--constraint $(ADAPTERS)/oldest.txt) --editable

$(ADAPTERS)/.made: pyproject.toml
	$(PYTHON) -m venv $(ADAPTERS)
	sed -n '/^dev-.* = \[$$/,/^]/p' $< | tr '"' '\n' | sed -n 's/>=/==/p' >$(ADAPTERS)/oldest.txt
	$(ADAPTERS_PIP) '.[dev-adapters]'
	$(ADAPTERS)/bin/python tests/adapters/upstream.py
	@touch $@

$(ADAPTERS)/.has-langgraph: $(ADAPTERS)/.made
	$(ADAPTERS_PIP) '.[dev-adapters,dev-langgraph]'
	@touch $@

test-adapters: $(ADAPTERS)/.made $(if $(IS_LONG),$(ADAPTERS)/.has-langgraph) ### Test the plug-ins for other libraries.
	MARRAM_PURE=1 TEST_DEPTH=$${TEST_DEPTH-1} $(ADAPTERS)/bin/python $(PYTEST) -c tests/adapters/pytest.ini \
	    -n 2 --dist loadfile $(or $(ARGS),tests/adapters)

test-hosts: install $(VENV)/.has-test-hosts ### Test under uWSGI, gunicorn, uvicorn, Celery, multiprocessing, gevent and eventlet.
	$(BIN)/python $(PYTEST) -n 2 $(or $(ARGS),tests/system/hosts)

# Servers and clients on test hosts, whose network fails. It needs root, iproute2, nftables, haproxy,
# vde-switch and vde-wirefilter. The scenarios mostly wait, so several run side by side.
test-network: install ### Test on hosts whose network fails. It needs root.
	$(BIN)/python $(PYTEST) -n 6 --dist worksteal -rfEs --timeout 300 $(or $(ARGS),tests/system/network)

# Programs that were written for Redis, through 30 changes of the leader, in both cluster modes and on
# Redis. It needs root, Debian 12, and conda or micromamba. TEST_DEPTH=0.2 has five changes.
APPS := tests/system/programs/apps
test-programs: install $(VENV)/.has-test-programs $(VENV)/seaweedfs/bin/weed $(VENV)/bullmq/.made $(BIN)/go-clients ### Run programs for Redis through changes of the leader. It needs root.
	@test -x $(VENV)/seaweedfs/bin/weed
	TEST_DEPTH=$${TEST_DEPTH-1} TEST_PROGRAMS=required $(BIN)/python $(PYTEST) --timeout 3000 $(or $(ARGS),tests/system/programs)

debian-programs:
	@tests/system/programs/install.sh

$(VENV)/bullmq/.made: $(APPS)/package.json | $(VENV)/.made debian-programs
	mkdir -p $(@D) && cp $< $(@D)
	cd $(@D) && npm install --silent --no-fund --no-audit --ignore-scripts --omit=optional
	@touch $@

$(BIN)/go-clients: $(APPS)/clients.go | $(VENV)/.made debian-programs
	GO111MODULE=off GOPATH=/usr/share/gocode go build -o $@ $<

# The files of deploy/ with their runbooks. CONTRIBUTING.md says what it needs. PREPARED=1 keeps the image.
DEPLOYERS := $(addprefix $(VENV)/,kubernetes-server/bin/kube-apiserver kubernetes-client/bin/kubectl \
	docker-compose/bin/docker-compose)
test-deploy: install $(DEPLOYERS) ### Test the files of deploy/ with their runbooks. It needs root.
	$(if $(PREPARED),,unshare --mount tests/system/deploy/build.sh)
	PATH=$$(printf %s: $(abspath $(dir $(DEPLOYERS))))$$PATH TEST_DEPTH=$${TEST_DEPTH-1} TEST_PROGRAMS=required \
	    $(BIN)/python $(PYTEST) --timeout 1500 $(or $(ARGS),tests/system/deploy)

# UPGRADE_FROM: a commit, or a checkout. TEST_DEPTH=0.2 is the short form, with one engine.
test-upgrade: install ### Upgrade from the last release under load, and go back.
	TEST_DEPTH=$${TEST_DEPTH-1} $(BIN)/python $(PYTEST) -s tests/system/upgrade $(ARGS)

# TEST_DEPTH=0.2 is the short form.
test-wear: install ### Run months of use in fast motion: nothing may grow or slow down.
	TEST_DEPTH=$${TEST_DEPTH-1} $(BIN)/python $(PYTEST) -n 2 $(or $(ARGS),tests/system/wear)

# It uses both engines. `make test-slow` has a part of it.
test-guarantees: install ### Test each guarantee through each interface, in each situation.
	TEST_DEPTH=$${TEST_DEPTH-1} $(BIN)/python $(PYTEST) $(SPREAD) -rfEs $(or $(ARGS),tests/system/guarantees)

# It needs what test-network needs. TEST_SEEDS: such as 3,7.
test-soak: install ### Run an hour of light use in real time. It needs root.
	TEST_DEPTH=$${TEST_DEPTH-1} $(BIN)/python $(PYTEST) -n auto -rPfEs tests/system/soak $(ARGS)

# It follows docs/backups.md literally, and kills KILLS=200 times. It takes 20 minutes.
test-bucket: install $(VENV)/seaweedfs/bin/weed ### Test backups against SeaweedFS, with kills.
	WEED=$${WEED-$(abspath $(VENV))/seaweedfs/bin/weed} $(BIN)/python $(PYTEST) -s $(or $(ARGS),tests/system/bucket)

test-benchmarks: build $(VENV)/.has-dev $(VENV)/.has-peers $(VENV)/clients/.made ### Test the code that compares marram with other stores.
	$(BIN)/python $(PYTEST) -n 2 tests/benchmarks $(ARGS)

# What has a compiled form, run without it; slower, so not as deep, and with another seed.
PLAIN := api/embedded commands system/crash foundation server/node storage/engines storage/log storage/store \
	 api/test_deep_stack.py $(patsubst %,server/test_%.py,commit frames resp wires)
test-interpreted: $(VENV)/.has-test ### Test the modules that have a compiled form without it.
	MARRAM_PURE=1 TEST_DEPTH=$${TEST_DEPTH-0.1} TEST_SEED=$${TEST_SEED-2} \
	    $(BIN)/python $(PYTEST) $(SPREAD) $(or $(ARGS),$(PLAIN:%=tests/%))

ON_MACOS := api/embedded foundation/env shared storage/engines storage/store
test-macos: $(VENV)/.has-test ### Test the library on a simulated macOS, or on a real Mac.
	PYTHONPATH=$(if $(filter Linux,$(shell uname)),$(abspath tests/simulated/macos)) \
	    TEST_DEPTH=$${TEST_DEPTH-0.1} $(BIN)/python $(PYTEST) $(SPREAD) -rs \
	    $(or $(ARGS),$(addprefix tests/,$(filter-out $(WITHOUT),$(ON_MACOS))))

# WINDOWS_PYTHON: the version of Windows' Python, by default 3.11.
WINE   := $(BIN)/python tools/wine.py
TRAVEL := tests/system/windows/travel.py build/travel

test-windows: $(VENV)/.has-test ### Test the library on Windows' Python, under Wine.
	$(WINE) install
	rm -rf build/travel
	$(BIN)/python $(TRAVEL) 0
	$(WINE) python $(TRAVEL) 1
	$(BIN)/python $(TRAVEL) 2
	TEST_DEPTH=$${TEST_DEPTH-0.1} $(WINE) python $(PYTEST) $(SPREAD) --timeout 600 -p no:cacheprovider \
	    $(or $(ARGS),@tests/system/windows/selection.txt)

# All that the suites of .ci/run install, with one run of pip for .venv. Valkey has commands that Debian's Redis
# lacks; the tests can do without it.
tools: $(VENV)/.has-dev,test-hosts,page-tests,peers
	@touch $(addprefix $(VENV)/.has-,test dev test-hosts page-tests peers)
	@$(MAKE) --no-print-directory $(BIN)/valkey-server >/dev/null 2>&1 || true
	@$(MAKE) --no-print-directory $(VENV)/gcc/bin/gcc $(ADAPTERS)/.made $(VENV)/oldest/.made \
	    $(VENV)/clients/.made

pictures: $(VENV)/.has-page-tests ### Take the pictures of the web console in docs/pictures, with Chromium.
	$(BIN)/python -m tests.system.console.pictures
