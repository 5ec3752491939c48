//! Signed deltas and their order-independent fold into entities; free of IO.
