"""gRPC clients that behave unlike the grpcio of the other tests: Node's, and an older grpcio.

`make test-grpc-clients` installs them in the folder that TEST_GRPC_CLIENTS names, and runs this.
"""
