# The totemd container image; see docs/container-image.md for how to run it. Build dependencies stay in the first stage.
#
# BASE is any Debian from 12 on, or a derivative: an image with apt and Python 3.11 or newer in its archive.
ARG BASE=docker.io/library/debian:bookworm-slim

FROM ${BASE} AS build
# 0: pure Python; 1: compile or fail; default: compile if possible (docs/performance.md).
ARG COMPILE=
# A package index other than PyPI, and its CA certificates: pass them with --build-arg and --volume.
ARG PIP_INDEX_URL
ARG PIP_CERT
RUN apt-get update \
    && apt-get install --yes --no-install-recommends python3 python3-venv \
    && if [ "$COMPILE" != 0 ]; then apt-get install --yes --no-install-recommends gcc libc6-dev python3-dev; fi
WORKDIR /source
COPY pyproject.toml constraints.txt hatch_build.py README.md LICENSE ./
COPY protocol/totemd_protocol protocol/totemd_protocol
COPY packaging packaging
COPY src src
COPY docs docs
# Unlike pip's options, these also reach the build tools.
ENV PIP_CONSTRAINT=constraints.txt PIP_BUILD_CONSTRAINT=constraints.txt
# pip compiles to bytecode, which an unprivileged process could not store later.
RUN python3 -m venv /opt/totemd \
    && TOTEMD_COMPILE=$COMPILE /opt/totemd/bin/pip install --no-cache-dir ".[web]" \
    && /opt/totemd/bin/totemd --version \
    && /opt/totemd/bin/pip uninstall --yes --quiet setuptools pip \
    && rm -rf /opt/totemd/include /opt/totemd/share

FROM ${BASE}
# Group 0 can write to the daemon's directories, so any uid works (--user 12345, or one assigned by the platform).
RUN apt-get update \
    && apt-get install --yes --no-install-recommends python3-minimal libpython3-stdlib \
    && apt-get clean \
    && rm -rf /var/lib/apt/lists/* /var/cache/apt/* /var/log/* /usr/share/doc/* /usr/share/man/* /usr/share/locale/* \
    && useradd --system --uid 15405 --gid 0 --home-dir /var/lib/totemd --shell /usr/sbin/nologin totemd \
    && install --directory --owner totemd --group root --mode 0775 /etc/corosync /run/totemd /var/lib/totemd \
        /run/totemd-files /var/lib/totemd-files /run/totemd-web /var/lib/totemd-web
COPY --from=build /opt/totemd /opt/totemd
COPY --from=build /source/packaging/image/health_check.py /usr/local/bin/totemd-health
ENV PATH=/opt/totemd/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin PYTHONDONTWRITEBYTECODE=1 TOTEMD_IMAGE=1
USER 15405:0
# As volumes, the socket directories stay writable under a read-only root file system.
VOLUME /var/lib/totemd /var/lib/totemd-files /run/totemd-files /run/totemd-web
# The ring (5404 is only a source port) and the join protocol.
EXPOSE 5405/udp 5406/tcp
HEALTHCHECK --interval=10s --timeout=5s --start-period=20s --retries=3 CMD ["totemd-health"]
# PID 1 runs the daemon, the store and the web UI, and sends the last will if the daemon is killed.
ENTRYPOINT ["totemd", "--whole-node"]
