// activation(gate) * up, where activation(x) = x * sigmoid(x * (linear + cubic * x^2)). That is SiLU for the coefficients 1 and 0, and the
// tanh approximation of GELU for others. A thread has eight of the `count` elements.

typedef Values<0> Gated;

DEVICE float sigmoid(float x) { return __fdividef(1.f, 1.f + __expf(fminf(-x, 80.f))); }

KERNEL(256, gated_forward)(Gated gate, Gated up, Gated output, i64 count, float linear, float cubic) {
  i64 at = ((i64)blockIdx.x * blockDim.x + threadIdx.x) * 8;
  if (at >= count) return;
  Eight g = load(gate, at), u = load(up, at);
  EACH(j) u.v[j] *= g.v[j] * sigmoid(g.v[j] * (linear + cubic * g.v[j] * g.v[j]));
  store(output, at, u);
}

KERNEL(256, gated_backward)(Gated of_output, Gated gate, Gated up, Gated of_gate, Gated of_up, i64 count, float linear, float cubic) {
  i64 at = ((i64)blockIdx.x * blockDim.x + threadIdx.x) * 8;
  if (at >= count) return;
  Eight dy = load(of_output, at), g = load(gate, at), u = load(up, at);
  EACH(j) {
    float x = g.v[j], bend = cubic * x * x, s = sigmoid(x * (linear + bend));
    u.v[j] *= dy.v[j] * (s + x * s * (1.f - s) * (linear + 3.f * bend));
    dy.v[j] *= x * s;
  }

  store(of_gate, at, u);
  store(of_up, at, dy);
}
