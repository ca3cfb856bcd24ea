namespace Skein.Training;

/// <summary>
/// Describes an embedding table that a model needs: its name, size and initialization. The model passes it to a factory
/// (<c>Func&lt;EmbeddingSpec, nn.Module&lt;Tensor, Tensor&gt;&gt;</c>) to create the table: <see cref="LocalEmbedding.Create"/> stores it
/// in the model, and other factories may store it remotely. Like <c>nn.Embedding</c>, the resulting module maps int64 indices of any shape
/// to vectors of size <paramref name="Dimension"/>.
/// </summary>
/// <param name="Name">Unique within the model.</param>
/// <param name="Rows">How many indices there are, 1 or more: from 0 to <paramref name="Rows"/> - 1.</param>
/// <param name="Dimension">The length of a row, 1 or more.</param>
/// <param name="InitialDeviation">Rows start as independent normal values of mean 0 and this standard deviation; 0: as zeros.</param>
public sealed record EmbeddingSpec(string Name, long Rows, int Dimension, float InitialDeviation);
