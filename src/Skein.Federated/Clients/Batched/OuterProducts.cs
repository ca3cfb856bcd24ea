using System.Numerics;
using System.Numerics.Tensors;
using Tensor = TorchSharp.torch.Tensor;

namespace Skein.Federated.Clients.Batched;

/// <summary>
/// Gradients that are the outer product of a row's output gradient and its input, as those of a linear layer's weights. The inner product
/// of two of them is the product of their factors' inner products, so none is ever formed.
/// </summary>
/// <param name="ofOutputs">[rows, outputs]</param>
/// <param name="inputs">[rows, inputs]</param>
internal sealed class OuterProducts(Tensor ofOutputs, Tensor inputs) : RowGradients
{
    // A larger factor would multiply the rounding of a weight that is too small for single precision.
    private const double LargestSquare = 1e24;

    private readonly Tensor ofOutputs = ofOutputs.contiguous();
    private readonly Tensor inputs = inputs.contiguous();

    /// <summary>Wraps gradients that are already formed, [rows, length].</summary>
    public static OuterProducts OfVectors(Tensor gradients) => new(gradients, ones(gradients.size(0), 1, float32));

    public override void AddSquaredNorms(ReadOnlySpan<Range> ranges, Span<double> squares)
    {
        var left = new Rows(ofOutputs);
        var right = new Rows(inputs);
        for (int index = 0; index < ranges.Length; index++)
        {
            int first = ranges[index].Start.Value;
            for (int row = first; row < ranges[index].End.Value; row++)
            {
                squares[index] += left.Multiply(row, row) * right.Multiply(row, row);
                for (int other = first; other < row; other++) squares[index] += 2 * left.Multiply(row, other) * right.Multiply(row, other);
            }
        }
    }

    public override void AddWeighted(Tensor weights, Span<float> sum)
    {
        using Tensor product = ofOutputs.t().mm(inputs * weights);                  // [outputs, inputs]
        TensorPrimitives.Add(sum, ValuesOf<float>(product), sum);
    }

    private readonly ref struct Rows(Tensor matrix)
    {
        private readonly ReadOnlySpan<float> values = ValuesOf<float>(matrix);
        private readonly int width = (int)matrix.size(1);

        // In double precision, because a square that underflows would let a gradient escape its clipping.
        public double Multiply(int row, int other)
        {
            ReadOnlySpan<float> first = values.Slice(row * width, width);
            ReadOnlySpan<float> second = values.Slice(other * width, width);
            Vector<double> lanes = Vector<double>.Zero;
            int at = 0;
            for (; at + Vector<float>.Count <= width; at += Vector<float>.Count)
            {
                Vector.Widen(new Vector<float>(first[at..]), out Vector<double> firstLow, out Vector<double> firstHigh);
                Vector.Widen(new Vector<float>(second[at..]), out Vector<double> secondLow, out Vector<double> secondHigh);
                lanes += (firstLow * secondLow) + (firstHigh * secondHigh);
            }

            double product = Vector.Sum(lanes);
            for (; at < width; at++) product += (double)first[at] * second[at];
            return product <= LargestSquare ? product : double.NaN;
        }
    }
}
