# The totemd container image; see docs/container-image.md for how to run it. Build dependencies stay in the first stage.
#
# BASE is any Debian from 12 on, or a derivative. It needs no Python.
ARG BASE=docker.io/library/debian:bookworm-slim
# BUILD_BASE has apt, and the Python 3.15 that the image carries. Its C library must not be newer than that of BASE.
ARG BUILD_BASE=docker.io/library/python:3.15-slim-bookworm

FROM ${BUILD_BASE} AS build
# 0: pure Python; 1: compile or fail; default: compile if possible (docs/performance.md).
ARG COMPILE=
# Further Python libraries, such as "lz4 python-lzo".
ARG LIBRARIES=
# A package index other than PyPI, and its CA certificates: pass them with --build-arg and --volume.
ARG PIP_INDEX_URL
ARG PIP_CERT
RUN apt-get update \
    && apt-get install --yes --no-install-recommends binutils patchelf \
    && if [ "$COMPILE" != 0 ] || [ -n "$LIBRARIES" ]; then \
        apt-get install --yes --no-install-recommends gcc libc6-dev liblzo2-dev; fi
WORKDIR /source
COPY pyproject.toml constraints.txt hatch_build.py README.md LICENSE ./
COPY protocol/totemd_protocol protocol/totemd_protocol
COPY packaging packaging
COPY src src
COPY docs docs
# An unprivileged process could not store the bytecode later.
RUN packaging/bundle /opt/totemd \
    && /opt/totemd/bin/python3 -I -m compileall -q -j 0 /opt/totemd/lib

FROM ${BASE}
# Group 0 can write to the daemon's directories, so any uid works (--user 12345, or one assigned by the platform).
RUN useradd --system --uid 15405 --gid 0 --home-dir /var/lib/totemd --shell /usr/sbin/nologin totemd \
    && install --directory --owner totemd --group root --mode 0775 /etc/corosync /run/totemd /var/lib/totemd \
        /run/totemd-files /var/lib/totemd-files /run/totemd-web /var/lib/totemd-web
COPY --from=build /opt/totemd /opt/totemd
COPY --from=build /source/packaging/image/health_check.py /usr/local/bin/totemd-health
ENV PATH=/opt/totemd/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin PYTHONDONTWRITEBYTECODE=1 TOTEMD_IMAGE=1
USER 15405:0
# This fails if BASE is too old for what the first stage has built.
RUN totemd --version
# As volumes, the socket directories stay writable under a read-only root file system.
VOLUME /var/lib/totemd /var/lib/totemd-files /run/totemd-files /run/totemd-web
# The ring (5404 is only a source port) and the join protocol.
EXPOSE 5405/udp 5406/tcp
HEALTHCHECK --interval=10s --timeout=5s --start-period=20s --retries=3 CMD ["totemd-health"]
# PID 1 runs the daemon, the store and the web UI, and sends the last will if the daemon is killed.
ENTRYPOINT ["totemd", "--whole-node"]
