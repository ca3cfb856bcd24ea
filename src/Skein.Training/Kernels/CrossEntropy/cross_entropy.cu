// The cross-entropy of rows of `width` logits, with a block for each row. It can replace the logits by their gradient, softmax - onehot.

typedef Values<0> Logits;

// A label outside the row gives a loss of NaN.
KERNEL(1024, cross_entropy)(Logits logits, const i64* labels, float* losses, int width, int writes_gradient) {
  i64 row = (i64)blockIdx.x * width, label = labels[blockIdx.x];
  int thread = threadIdx.x, threads = blockDim.x;
  // Rows of another width do not start at multiples of 16 bytes.
  int vectorized = width % 8 == 0 ? width : 0;
  float chosen = thread == 0 && label >= 0 && label < width ? load_one(logits, row + label) : __uint_as_float(0x7fc00000u);

  // The online softmax of Milakov and Gimelshein 2018: the sum is rescaled whenever the maximum grows.
  float largest = LOWEST, sum = 0.f;
  _Pragma("unroll 2") for (int i = thread * 8; i < vectorized; i += threads * 8) {
    Eight x = load(logits, row + i);
    float next = largest;
    EACH(j) next = fmaxf(next, x.v[j]);
    sum *= __expf(largest - next);
    largest = next;
    EACH(j) sum += __expf(x.v[j] - largest);
  }

  for (int i = vectorized + thread; i < width; i += threads) {
    float x = load_one(logits, row + i), next = fmaxf(largest, x);
    sum = sum * __expf(largest - next) + __expf(x - next);
    largest = next;
  }

  float top = reduce<true>(largest, threads);
  sum = reduce<false>(sum * __expf(largest - top), threads);
  // In this order, large logits cancel before they can round a small loss away.
  if (thread == 0) losses[blockIdx.x] = top - chosen + logf(sum);
  if (!writes_gradient) return;
  __syncthreads();  // the label's logit has been read

  // Backwards, because the end of the row is the most likely part to be still in the cache.
  float inverse = 1.f / sum;
  for (int i = vectorized - 8 - thread * 8; i >= 0; i -= threads * 8) {
    Eight x = load(logits, row + i);
    EACH(j) x.v[j] = __expf(x.v[j] - top) * inverse - (i + j == label ? 1.f : 0.f);
    store(logits, row + i, x);
  }

  for (int i = vectorized + thread; i < width; i += threads) {
    store_one(logits, row + i, __expf(load_one(logits, row + i) - top) * inverse - (i == label ? 1.f : 0.f));
  }
}
