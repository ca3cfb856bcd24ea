using Skein.Data.Preprocessing;
using TorchSharp.Modules;
using static TorchSharp.torch;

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
        (int dimension, int filters, int kernel) = isText ? (64, 128, 3) : (8, 32, 7);
        embedding = nn.Embedding(column.Vocabulary.Count + TokenEncoder.FirstId, dimension);
        if (isText) nn.init.normal_(embedding.weight!, 0, 0.1);
        convolution = nn.Conv1d(dimension, filters, kernel, padding: kernel / 2);
        if (!isText && column.Length <= LongestAligned) positions = nn.Conv1d(filters, PositionFeatures, 1);
        Width = filters + (isText ? dimension : 0) + (positions is null ? 0 : PositionFeatures * column.Length);
        RegisterComponents();
    }

    /// <summary>The length of the resulting vector.</summary>
    public int Width { get; }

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
}
