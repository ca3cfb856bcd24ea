// RMSNorm of rows of `width` elements, after an optional residual addition. `lanes` threads share a row, and each has eight of its columns.

typedef Values<0> Residual;
typedef Values<1> Branch;
typedef Values<2> Scales;
typedef Values<3> Normalized;

// sums = input + branch, and output = sums * factor * (weight + offset), where factor = 1 / sqrt(mean(sums^2) + epsilon).
// Without a branch, the sums are the input, and are not written.
KERNEL(1024, rms_norm_forward)(Residual input, Branch branch, Scales weight, Residual sums, Normalized output, float* factors, i64 rows,
                               int width, int lanes, float offset, float epsilon) {
  int column = threadIdx.x % lanes * 8;
  i64 row = (i64)blockIdx.x * (blockDim.x / lanes) + threadIdx.x / lanes;
  i64 at = row * width + column;
  bool is_active = row < rows && column < width;
  Eight x = {}, w = {};
  if (is_active) {
    x = load(input, at);
    w = load(weight, column);
    if (branch.address) {
      Eight b = load(branch, at);
      EACH(j) x.v[j] = round_like(sums, x.v[j] + b.v[j]);
      store(sums, at, x);
    }
  }

  float squares = 0.f;
  EACH(j) squares += x.v[j] * x.v[j];
  float factor = rsqrtf(reduce<false>(squares, lanes) / width + epsilon);
  if (!is_active) return;
  if (column == 0) factors[row] = factor;
  EACH(j) x.v[j] *= factor * (w.v[j] + offset);
  store(output, at, x);
}

// The blocks take the rows in turns. Each group of `lanes` threads writes its own row of partial sums for the weight's gradient, so that no
// atomic addition makes the result vary. of_sums, of_branch and of_weight may be null.
KERNEL(1024, rms_norm_backward)(Normalized of_output, Residual of_sums, Residual sums, Scales weight, const float* factors,
                                Residual of_input, Branch of_branch, float* of_weight, i64 rows, int width, int lanes, float offset) {
  int column = threadIdx.x % lanes * 8, group = threadIdx.x / lanes, groups = blockDim.x / lanes;
  Eight w = {}, dw = {};
  if (column < width) w = load(weight, column);
  for (i64 first = (i64)blockIdx.x * groups; first < rows; first += (i64)gridDim.x * groups) {
    i64 row = first + group;
    i64 at = row * width + column;
    bool is_active = row < rows && column < width;
    Eight x = {}, dy = {}, dx = {};
    float factor = 0.f;
    if (is_active) {
      x = load(sums, at);
      dy = load(of_output, at);
      if (of_sums.address) dx = load(of_sums, at);
      factor = factors[row];
    }

    float product = 0.f;
    EACH(j) {
      x.v[j] *= factor;
      dw.v[j] += dy.v[j] * x.v[j];
      dy.v[j] *= w.v[j] + offset;
      product += dy.v[j] * x.v[j];
    }

    product = reduce<false>(product, lanes) / width;
    EACH(j) dx.v[j] += factor * (dy.v[j] - x.v[j] * product);
    if (is_active) store(of_input, at, dx);
    if (is_active && of_branch.address) store(of_branch, at, dx);
  }

  if (of_weight && column < width) store(of_weight, ((i64)blockIdx.x * groups + group) * width + column, dw);
}
