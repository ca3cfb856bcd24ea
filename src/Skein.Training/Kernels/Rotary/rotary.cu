// Rotary embeddings of queries and keys [tokens, heads, head_width] in one launch. A thread has 16 elements of a head, which are eight
// pairs. Only a head's first `width` elements turn. A sign of -1 turns them back, which is the backward pass.

typedef Values<0> Heads;

// The table alternates cosines and sines, like the pairs.
DEVICE Eight turn_neighbours(Eight x, Eight table, float sign) {
  Eight y;
  EACH(j) y.v[j] = x.v[j] * table.v[j & ~1] + x.v[j ^ 1] * table.v[j | 1] * (j % 2 ? sign : -sign);
  return y;
}

// Without `positions`, each `length` tokens count from `start`. RotaryTable describes both layouts of the table.
KERNEL(256, rotate)(Heads queries, Heads keys, Heads turned_queries, Heads turned_keys, const float* table, const i64* positions,
                    i64 tokens, int length, int start, int query_heads, int key_heads, int head_width, int width, int pairs_neighbours,
                    float sign) {
  i64 index = (i64)blockIdx.x * blockDim.x + threadIdx.x;
  int pieces = head_width / 16, pieces_of_token = pieces * (query_heads + key_heads);
  i64 token = index / pieces_of_token;
  if (token >= tokens) return;
  int within = (int)(index - token * pieces_of_token), head = within / pieces, piece = within % pieces;
  bool is_query = head < query_heads;
  Heads source = is_query ? queries : keys, target = is_query ? turned_queries : turned_keys;
  i64 at = (is_query ? token * query_heads + head : token * key_heads + (head - query_heads)) * head_width;
  i64 position = positions ? positions[token] : start + token % length;

  bool turns = piece * 16 < width, pairs_halves = turns && !pairs_neighbours;
  int first = pairs_halves ? piece * 8 : piece * 16;
  int second = pairs_halves ? first + width / 2 : first + 8;
  Eight a = load(source, at + first), b = load(source, at + second);
  if (pairs_halves) {
    Eight cosines = load(table, position * 2 * width + first), sines = load(table, position * 2 * width + width + second);
    EACH(j) {
      float sine = sines.v[j] * sign, turned = a.v[j] * cosines.v[j] - b.v[j] * sine;
      b.v[j] = b.v[j] * cosines.v[j] + a.v[j] * sine;
      a.v[j] = turned;
    }
  } else if (turns) {
    a = turn_neighbours(a, load(table, position * width + first), sign);
    b = turn_neighbours(b, load(table, position * width + second), sign);
  }

  store(target, at + first, a);
  store(target, at + second, b);
}
