//! A replicated volume as a block device of the kernel, with its file system.
