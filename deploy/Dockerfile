# One node. The first stage has pip and a compiler; what runs has no compiler, and cannot change itself.
#
# No BuildKit syntax: it builds with `docker build`, `docker compose` and the docker-compose 1.29 of Debian 12 alike.
ARG PYTHON_IMAGE=python:3.15-slim-trixie

FROM ${PYTHON_IMAGE} AS build
LABEL org.opencontainers.image.title="ZephyrCache"
WORKDIR /build
RUN python3 -m venv /opt/zephyr
# The dependencies are a layer of their own: a change of the code does not fetch them again.
COPY setup.cfg constraints.txt ./
# Each pip of this stage installs these versions. A newer pip needs the second variable for its isolated builds.
ENV PIP_CONSTRAINT=/build/constraints.txt \
    PIP_BUILD_CONSTRAINT=/build/constraints.txt
RUN /opt/zephyr/bin/python -c "import configparser; c = configparser.ConfigParser(); c.read('setup.cfg'); print(c['options']['install_requires'])" > requirements.txt \
    && /opt/zephyr/bin/pip install --no-cache-dir --disable-pip-version-check --only-binary :all: --requirement requirements.txt
# The path of a wheel that `make wheel` has built. It saves compiling if it fits this image's Python. COPY cannot take an
# empty name, so it gets the licence twice without one.
ARG WHEEL=""
COPY deploy/install-node.sh pyproject.toml setup.py PYPI.md LICENSE ${WHEEL:-LICENSE} ./
COPY zephyr zephyr
# 1 compiles or fails, and 0 skips compiling. Without a value, the image runs interpreted if compiling fails.
ARG ZEPHYRCACHE_COMPILED=""
# The virtual environment's own installer is of no use to a node.
RUN bash install-node.sh /opt/zephyr && /opt/zephyr/bin/pip uninstall --yes --quiet pip
COPY deploy/probe.sh ./
RUN install -m 755 probe.sh /opt/zephyr/bin/zephyr-probe

FROM ${PYTHON_IMAGE}
LABEL org.opencontainers.image.title="ZephyrCache" \
      org.opencontainers.image.licenses="Apache-2.0"
# A new volume at this place gets its owner from here. See deploy/keep-state.yml.
RUN install -d -o 65532 -g 65532 -m 700 /var/lib/zephyr
# Digits, so that an orchestrator can see that it is not root.
USER 65532:65532
WORKDIR /tmp
COPY --from=build /opt/zephyr /opt/zephyr
ENV PATH=/opt/zephyr/bin:$PATH \
    PYTHONUNBUFFERED=1 \
    PYTHONDONTWRITEBYTECODE=1 \
    # A container's clients and peers are outside: the node listens at all addresses, of IPv6 and of IPv4.
    ZEPHYR_HOST=::
EXPOSE 8080 7846 7946 7946/udp
# Liveness: whether the event loop turns. A node that waits for etcd is not to be killed for it, so not /readyz.
# Neither is one that is only slow, so it takes two minutes of failures.
HEALTHCHECK --interval=10s --timeout=3s --start-period=15s --retries=12 \
    CMD ["/opt/zephyr/bin/zephyr-probe"]
# The exec form: the node is process 1 and gets SIGTERM itself. Settings come from ZEPHYR_<FLAG>.
ENTRYPOINT ["/opt/zephyr/bin/zephyr"]
CMD ["node"]
