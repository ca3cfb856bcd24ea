using Skein.Data.Preprocessing.Encoders;
using Skein.Training.LibTorch;

namespace Skein.Workloads.Tables;

/// <summary>Finds the parts of preprocessed rows [n, width]: first the numbers, then the category ids, then the token ids.</summary>
internal sealed class FeatureLayout : IDisposable
{
    private readonly long[] firstIds;
    private readonly Constant offsets;

    public FeatureLayout(TablePreprocessor preprocessor)
    {
        CategoryEncoder[] categories = [.. preprocessor.Columns.OfType<CategoryEncoder>()];
        firstIds = new long[categories.Length];
        for (int i = 0; i < categories.Length; i++)
        {
            firstIds[i] = CategoryIds;
            CategoryIds += categories[i].Values.Count + 1;
        }

        offsets = new(tensor(firstIds));
        Tokens = [.. preprocessor.Columns.OfType<TokenEncoder>().Select(column => (column, preprocessor.OffsetOf(column)))];
        Numbers = CountNumbers(preprocessor);
    }

    /// <summary>The number of features that are values rather than ids.</summary>
    public int Numbers { get; }

    /// <summary>The number of category columns.</summary>
    public int Categories => firstIds.Length;

    /// <summary>The number of rows of one embedding table that serves all category columns.</summary>
    public long CategoryIds { get; }

    public IReadOnlyList<(TokenEncoder Encoder, int Offset)> Tokens { get; }

    /// <summary>Returns <see cref="Numbers"/>, without LibTorch.</summary>
    public static int CountNumbers(TablePreprocessor preprocessor) => preprocessor.Width
        - preprocessor.Columns.Where(static column => column is CategoryEncoder or TokenEncoder).Sum(static column => column.Width);

    /// <summary>Returns indices into the shared embedding table: int64 [n, categories].</summary>
    public Tensor CategoriesOf(Tensor input) => input.narrow(1, Numbers, Categories).to(int64) + offsets.On(input);

    /// <summary>Returns the token ids of one column: int64 [n, length].</summary>
    public Tensor TokensOf(Tensor input, int column) => input.narrow(1, Tokens[column].Offset, Tokens[column].Encoder.Length).to(int64);

    /// <summary>Zeroes the embeddings of unknown values, which training may never see, so that they stay neutral.</summary>
    public void ClearUnknownCategories(Tensor table)
    {
        using var noGradient = no_grad();
        table.index_fill_(0, offsets.On(table), 0);
    }

    public void Dispose() => offsets.Dispose();
}

/// <summary>
/// A tensor that follows from <c>model.json</c>. It is not a buffer, so it is never saved, broadcast or cast to half precision.
/// </summary>
internal sealed class Constant(Tensor value) : IDisposable
{
    private readonly Tensor value = value.DetachFromDisposeScope();

    /// <summary>Returns the tensor on the device of <paramref name="other"/>.</summary>
    public Tensor On(Tensor other) => other.device_type == value.device_type ? value : PinnedMemory.Upload(value, other.device);

    public void Dispose() => value.Dispose();
}
