namespace Skein.Training;

/// <summary>
/// Describes an embedding table that a model needs. The model creates its tables through a <c>Func&lt;EmbeddingSpec, nn.Module&lt;Tensor,
/// Tensor&gt;&gt;</c>: <see cref="LocalEmbedding.Create"/> stores them in the model, and other factories may store them remotely. The
/// module maps int64 indices of any shape to rows, adding a dimension of size <paramref name="Dimension"/>.
/// </summary>
/// <param name="Name">Unique within the model.</param>
/// <param name="Rows">How many indices there are, 1 or more: from 0 to <paramref name="Rows"/> - 1.</param>
/// <param name="Dimension">The length of a row, 1 or more.</param>
/// <param name="InitialDeviation">Rows start as independent normal values of mean 0 and this standard deviation; 0: as zeros.</param>
public sealed record EmbeddingSpec(string Name, long Rows, int Dimension, float InitialDeviation);
