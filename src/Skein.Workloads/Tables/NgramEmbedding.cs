using Skein.Data.Preprocessing.Encoders;
using Skein.Workloads.Models;
using TorchSharp.Modules;

namespace Skein.Workloads.Tables;

/// <summary>Maps preprocessed rows [n, width] to a linear projection of one text's <see cref="TfIdf"/>, for the table MLP.</summary>
internal sealed class NgramEmbedding : nn.Module<Tensor, Tensor>
{
    /// <summary>The length of the resulting vector.</summary>
    public const int Width = 32;

    // Adam's steps have a fixed size, so short vectors learn slowly. Otherwise the network would memorize the rows by their rare n-grams
    // before it has learned the other columns.
    private const double VectorLength = 0.025;

    private readonly TfIdf vectors;
    private readonly Embedding embedding;

    public NgramEmbedding(TablePreprocessor preprocessor, NgramEncoder column)
        : base(nameof(NgramEmbedding))
    {
        vectors = new(preprocessor, column, VectorLength, Width);
        embedding = nn.Embedding(column.Ngrams.Count + 1, Width, padding_idx: 0);
        nn.init.zeros_(embedding.weight!);
        RegisterComponents();
    }

    public static NetworkSize SizeOf(NgramEncoder column) => new((double)Width * column.Ngrams.Count, (double)Width * column.NgramLength);

    public override Tensor forward(Tensor input) => vectors.Multiply(input, embedding);

    protected override void Dispose(bool disposing)
    {
        if (disposing) vectors.Dispose();
        base.Dispose(disposing);
    }
}
