using Skein.Data.Preprocessing.Encoders;
using Skein.Workloads.Models;
using TorchSharp.Modules;

namespace Skein.Workloads.Tables;

/// <summary>
/// Maps the token ids [n, length] of a text or sequence to a vector: a 1-D convolution over their embeddings, and each filter's maximum
/// over the positions (Kim 2014, "Convolutional neural networks for sentence classification"). Text adds the pooled embeddings as a bag of
/// words. A short sequence adds a few features for each position, since in aligned sequences the place of a motif matters.
/// </summary>
/// <remarks>A sequence is short if it has at most 512 letters.</remarks>
internal sealed class TokenConvolution : nn.Module<Tensor, Tensor>
{
    private const int LongestAligned = 512, PositionFeatures = 2;

    private readonly bool isText;
    private readonly Embedding embedding;
    private readonly Conv1d convolution;
    private readonly Conv1d? positions;

    public TokenConvolution(TokenEncoder column)
        : base(nameof(TokenConvolution))
    {
        isText = column is TextEncoder;
        (int dimension, int filters, int kernel) = ShapeOf(column);
        embedding = nn.Embedding(column.Vocabulary.Count + TokenEncoder.FirstId, dimension);
        if (isText) nn.init.normal_(embedding.weight!, 0, 0.1);
        convolution = nn.Conv1d(dimension, filters, kernel, padding: kernel / 2);
        if (IsAligned(column)) positions = nn.Conv1d(filters, PositionFeatures, 1);
        RegisterComponents();
    }

    /// <summary>Returns the length of a column's resulting vector.</summary>
    public static int WidthOf(TokenEncoder column)
    {
        (int dimension, int filters, _) = ShapeOf(column);
        return filters + (column is TextEncoder ? dimension : 0) + (IsAligned(column) ? PositionFeatures * column.Length : 0);
    }

    public static NetworkSize SizeOf(TokenEncoder column)
    {
        const int Embeddings = 2, FilterOutputs = 3;
        (int dimension, int filters, int kernel) = ShapeOf(column);
        double parameters = dimension * (column.Vocabulary.Count + (filters * kernel));
        return new(parameters, column.Length * ((Embeddings * dimension) + (FilterOutputs * filters)));
    }

    public override Tensor forward(Tensor input)
    {
        Tensor embedded = embedding.call(input).transpose(1, 2);                    // [n, dimension, length]
        Tensor present = input.clamp(0, 1).to(embedded.dtype).unsqueeze(1);         // [n, 1, length]; padding is 0
        embedded *= present;
        Tensor filtered = convolution.call(embedded);                               // [n, filters, length]
        Tensor found = (isText ? filtered.relu() : nn.functional.silu(filtered)) * present;
        List<Tensor> parts = [found.amax([2])];
        if (isText) parts.Add(embedded.sum(2) / (present.sum(2) + 1).sqrt());
        if (positions is not null) parts.Add(positions.call(found).flatten(1));
        return cat(parts, 1);
    }

    private static (int Dimension, int Filters, int Kernel) ShapeOf(TokenEncoder column) =>
        column is TextEncoder ? (64, 128, 3) : (8, 32, 7);

    private static bool IsAligned(TokenEncoder column) => column is not TextEncoder && column.Length <= LongestAligned;
}
