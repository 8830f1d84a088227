"""What simulated nodes run on: virtual time, the network, kernels and etcd. Start with `simulator`."""
