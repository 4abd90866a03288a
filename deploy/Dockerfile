# Builds a minimal image with one static binary from this repository.
#
#   docker build -f deploy/Dockerfile -t ringo .
#   docker build -f deploy/Dockerfile -t arbench --build-arg PROGRAM=cmd/arbench .
#
# The image does not support RDMA or GPUs; see Dockerfile.rdma. For your own module, copy this
# file and set PROGRAM to the directory of your main package.
FROM golang:1.26 AS build
WORKDIR /src
COPY . .
ARG PROGRAM=cmd/ringo
RUN cd "$PROGRAM" && CGO_ENABLED=0 go build -trimpath -buildvcs=false -o /program . && mkdir /empty

FROM scratch
COPY --from=build /program /program
COPY --from=build /empty /tmp
ENTRYPOINT ["/program"]
