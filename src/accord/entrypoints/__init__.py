"""The composition root of each process. The only package that imports both the kernel and the apps."""
