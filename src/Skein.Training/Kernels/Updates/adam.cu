// A step of Adam or AdamW for up to 64 float32 tensors, which also scales their gradients and rounds their weights to bfloat16. A block
// has 4,096 elements of one tensor. The tensors need no alignment, since gradients may be views of a bucket.

struct AdamTensor {
  float *weights, *gradients, *means, *squares;
  bf16* rounded;  // may be null
  i64 count, first_block;
};

struct AdamTensors { AdamTensor at[64]; };

// `scale` may be null. If it is NaN or infinite, nothing changes.
KERNEL(256, adam)(const AdamTensors tensors, int count, const float* scale, float penalty, float shrink, float step_size, float correction,
                  float beta1, float rest1, float beta2, float rest2, float epsilon) {
  float factor = scale ? *scale : 1.f;
  if (!(fabsf(factor) <= 3.4e38f)) return;
  int index = 0;
  for (int stride = 32; stride > 0; stride >>= 1) {
    if (index + stride < count && tensors.at[index + stride].first_block <= blockIdx.x) index += stride;
  }

  AdamTensor t = tensors.at[index];
  for (int part = 0; part < 4; part++) {
    i64 first = (blockIdx.x - t.first_block) * 4096 + part * 1024 + threadIdx.x;
    // All loads come before the first store, so that they are in flight together.
    float w[4], g[4], m[4], v[4];
    _Pragma("unroll") for (int j = 0; j < 4; j++) {
      i64 at = first + j * 256;
      if (at < t.count) w[j] = t.weights[at], g[j] = t.gradients[at], m[j] = t.means[at], v[j] = t.squares[at];
    }

    _Pragma("unroll") for (int j = 0; j < 4; j++) {
      i64 at = first + j * 256;
      if (at >= t.count) continue;
      float scaled = g[j] * factor, gradient = scaled + penalty * w[j];
      float mean = beta1 * m[j] + rest1 * gradient, square = beta2 * v[j] + rest2 * gradient * gradient;
      float weight = w[j] * shrink - step_size * mean / (sqrtf(square) * correction + epsilon);
      t.weights[at] = weight;
      t.means[at] = mean;
      t.squares[at] = square;
      if (factor != 1.f) t.gradients[at] = scaled;
      if (t.rounded) t.rounded[at] = (bf16)narrow(weight, 0.f);
    }
  }
}
