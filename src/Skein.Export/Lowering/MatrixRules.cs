namespace Skein.Export.Lowering;

/// <summary>Matrix products and attention.</summary>
internal static class MatrixRules
{
    public static void AddTo(OperatorTable table)
    {
        table.Add("matmul linalg_matmul mm bmm mv dot", c => c.X.Rank == 2 && c.Tensor(1).Rank == 2 && c.Type.IsFloat()
            ? Gemm(c.X, c.Tensor(1), null)
            : c.X.Op("MatMul", c.Tensor(1)));
        table.Add("linear", Linear);
        table.Add("addmm", c => c.Number(3) == 1 && c.Number(4) == 1 ? Gemm(c.Tensor(1), c.Tensor(2), c.X) : AddProduct(c));
        table.Add("baddbmm addmv", AddProduct);
        table.Add("outer ger", c => c.Promoted.Unsqueeze(1) * c.Operand(1));
        table.Add("einsum", c =>
            c.Graph.Op("Einsum", c.Tensors(1), ("equation", ((string)c[0]!).Replace(" ", "", StringComparison.Ordinal))));
        table.Add("tensordot", TensorDot);
        table.Add("bilinear", Bilinear);
        table.Add("scaled_dot_product_attention", Attention);
    }

    // A linear layer is traced as a product with weight.t(). Gemm reads the weight as it is stored.
    private static Value Gemm(Value x, Value matrix, Value? bias) =>
        x.Graph.ProducerOf(matrix) is { OpType: "Transpose" } transpose
            ? x.Graph.Op("Gemm", [x, new Value(x.Graph, transpose.Input[0], matrix.Type), bias], ("transB", true))
            : x.Graph.Op("Gemm", [x, matrix, bias]);

    private static Value Linear(Call call)
    {
        Value weight = ShapeRules.Swap(call.Tensor(1), 0, call.Tensor(1).Rank - 1);
        if (call.X.Rank == 2 && call.Tensor(1).Rank == 2) return Gemm(call.X, weight, call.Optional(2));
        return call.Optional(2) is { } bias ? call.X.Op("MatMul", weight) + bias : call.X.Op("MatMul", weight);
    }

    private static Value AddProduct(Call call)
    {
        Value product = ArithmeticRules.Scaled(call, call.Tensor(1).Op("MatMul", call.Tensor(2)), 4);
        return call.Number(3) == 0 ? product : product + (call.X * call.Number(3));
    }

    private static Value TensorDot(Call call)
    {
        char[] left = [.. Enumerable.Range('a', call.X.Rank).Select(static letter => (char)letter)];
        char[] right = [.. Enumerable.Range('n', call.Tensor(1).Rank).Select(static letter => (char)letter)];
        foreach ((long a, long b) in call.Axes(2).Zip(call.Ints(3))) right[b < 0 ? b + right.Length : b] = left[a];
        string result = string.Concat(left.Except(right).Concat(right.Except(left)));
        return call.Graph.Op("Einsum", [call.X, call.Tensor(1)], ("equation", $"{new string(left)},{new string(right)}->{result}"));
    }

    private static Value Bilinear(Call call)
    {
        Value product = call.Graph.Op("Einsum", [call.X, call.Tensor(2), call.Tensor(1)], ("equation", "...i,oij,...j->...o"));
        return call.Optional(3) is { } bias ? product + bias : product;
    }

    // (query, key, value, attn_mask, dropout_p, is_causal, scale, enable_gqa)
    private static Value Attention(Call call)
    {
        if (call.Number(4) > 0) throw ActivationRules.IsRandom(call);
        if (call.Flag(7)) throw call.Unsupported("enable_gqa has no translation; repeat the key and value heads");
        (Value query, Value key) = (call.X, call.Tensor(1));
        Value scale = call.Optional(6) ?? query.Size(-1).Cast(call.Type).Op("Sqrt").Op("Reciprocal");
        if (call[6] is null && query.Shape[^1] > 0) scale = query.Like(1 / Math.Sqrt(query.Shape[^1]));
        Value scores = query.Op("MatMul", ShapeRules.Swap(key, key.Rank - 2, key.Rank - 1)) * scale;     // [..., queries, keys]
        Value hidden = query.Like(double.NegativeInfinity);
        if (call.Flag(5)) scores += hidden.Expand(call.Vector(query.Sizes(-2, -1), key.Sizes(-2, -1))).Op("Trilu", call.Graph.Scalar(1));
        if (call[3] is not Value mask) return scores.Op("Softmax").Op("MatMul", call.Tensor(2));

        // A query whose keys are all masked attends to nothing, where Softmax would give NaN.
        scores += mask.Type == DataType.Bool ? mask.Where(query.Like(0), hidden) : mask.Cast(call.Type);
        Value isBlind = scores.Reduce("ReduceMax", [-1], keep: true).Op("Equal", hidden);
        return isBlind.Where(query.Like(0), scores.Op("Softmax")).Op("MatMul", call.Tensor(2));
    }
}
