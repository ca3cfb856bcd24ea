namespace Skein.Federated.Clients.Batched;

/// <summary>The gradients of an embedding table. An id that occurs several times gets the sum of its positions' gradients.</summary>
/// <param name="ofOutputs">[rows, positions, dimension]</param>
/// <param name="ids">[rows, positions]</param>
/// <param name="table">Zeros of the table's size, which are zeros again after each call.</param>
internal sealed class EmbeddingGradients(Tensor ofOutputs, Tensor ids, double[] table) : RowGradients
{
    private readonly Tensor ofOutputs = ofOutputs.contiguous();
    private readonly Tensor ids = ids.contiguous();
    private readonly int positions = (int)ids.size(1);
    private readonly int dimension = (int)ofOutputs.size(2);

    public override void AddSquaredNorms(ReadOnlySpan<Range> ranges, Span<double> squares)
    {
        ReadOnlySpan<long> allIds = ValuesOf<long>(ids);
        ReadOnlySpan<float> gradients = ValuesOf<float>(ofOutputs);
        for (int index = 0; index < ranges.Length; index++)
        {
            double total = 0;
            foreach (long id in Scatter(ranges[index], allIds, gradients))
            {
                foreach (ref double value in table.AsSpan((int)id * dimension, dimension))
                {
                    total += value * value;
                    value = 0;
                }
            }

            squares[index] += total;
        }
    }

    public override void AddWeighted(Tensor weights, Span<float> sum)
    {
        ReadOnlySpan<long> allIds = ValuesOf<long>(ids);
        ReadOnlySpan<float> gradients = ValuesOf<float>(ofOutputs);
        ReadOnlySpan<float> ofRows = ValuesOf<float>(weights);
        for (int row = 0; row < ofRows.Length; row++)
        {
            foreach (long id in Scatter(row..(row + 1), allIds, gradients))
            {
                int start = (int)id * dimension;
                for (int at = start; at < start + dimension; at++)
                {
                    sum[at] += (float)(table[at] * ofRows[row]);
                    table[at] = 0;
                }
            }
        }
    }

    /// <summary>Adds the gradients of some rows to the table, and returns their ids.</summary>
    private ReadOnlySpan<long> Scatter(Range rows, ReadOnlySpan<long> allIds, ReadOnlySpan<float> gradients)
    {
        int first = rows.Start.Value * positions;
        int end = rows.End.Value * positions;
        for (int position = first; position < end; position++)
        {
            int start = (int)allIds[position] * dimension;
            for (int at = 0; at < dimension; at++) table[start + at] += gradients[(position * dimension) + at];
        }

        return allIds[first..end];
    }
}
