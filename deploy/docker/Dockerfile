# The image contains only the static binary. Build it with scripts/docker.sh build.
FROM scratch
# A new volume inherits the ownership of this empty directory.
COPY --chown=65532:65532 data /data
COPY quipu /quipu
USER 65532:65532
# These addresses are not loopback, so the node starts only with QUIPU_AUTH_FILE or QUIPU_INSECURE=true.
ENV QUIPU_DATA=/data QUIPU_HTTP=:8080 QUIPU_RESP=:6380 QUIPU_SHUTDOWN_DELAY=3s
VOLUME /data
EXPOSE 8080 6380 7400
HEALTHCHECK --interval=30s --timeout=5s --start-period=30s CMD ["/quipu", "health"]
ENTRYPOINT ["/quipu"]
CMD ["serve"]
