using Skein.Data.Preprocessing.Encoders;
using TorchSharp.Modules;

namespace Skein.Workloads.Tables;

/// <summary>
/// The TF-IDF vectors of one text column. An n-gram counts once, however often a text repeats it, and each vector has the same Euclidean
/// length, apart from the n-grams that a retraining added.
/// </summary>
internal sealed class TfIdf : IDisposable
{
    // Sparse features need a hundred times the bias's step from gradient descent. Longer vectors give them that at an ordinary rate.
    private const double LengthForMomentum = 10;

    // For Adam: a unit vector has such small entries that the model would overfit the other columns before it learns the text.
    private const double LengthBesideOthers = 2;

    // Bounds the weights that are gathered at once for a row.
    private const int MaxGathered = 1 << 15;

    private readonly Constant idf;
    private readonly int offset, width, slice;
    private readonly double length;
    private readonly int[] countsLatestFirst;

    /// <summary>Creates the vectors for a linear model.</summary>
    public TfIdf(TablePreprocessor preprocessor, NgramEncoder column)
        : this(preprocessor, column, ChooseLength(preprocessor), preprocessor.Target.Width) { }

    /// <summary>Creates vectors of a given length, for weights with a given number of outputs.</summary>
    public TfIdf(TablePreprocessor preprocessor, NgramEncoder column, double length, int outputs)
    {
        idf = new(tensor((float[])[0, .. column.Idf]));
        offset = preprocessor.OffsetOf(column) + column.Length;
        width = column.NgramLength;
        countsLatestFirst = [.. column.EarlierCounts.Reverse()];
        slice = Math.Max(1, MaxGathered / outputs);
        this.length = length;
    }

    /// <summary>Returns whether all inputs are texts with n-grams.</summary>
    public static bool IsOnlyInput(TablePreprocessor preprocessor) => preprocessor.Columns.All(static column => column is NgramEncoder);

    /// <summary>Returns whether the texts decide how the model is trained: they are its only inputs, or they lead the others.</summary>
    public static bool Leads(TablePreprocessor preprocessor) =>
        IsOnlyInput(preprocessor) || preprocessor.Columns.OfType<LeadingTextEncoder>().Any();

    /// <summary>Returns whether a linear model has <see cref="TextProducts"/>.</summary>
    public static bool HasProducts(TablePreprocessor preprocessor) =>
        preprocessor.Columns.Any(static column => column is LeadingTextEncoder { HasProducts: true });

    /// <summary>
    /// Returns the defaults of a model whose text <see cref="Leads"/>. Adam would move the weights of rare n-grams as fast as those of
    /// common ones, and so overfit; gradient descent that stops early comes close to an L2 penalty.
    /// </summary>
    public static Hyperparameters ChooseDefaults(Target target, long rows)
    {
        const int FewestEpochs = 6, FewestSteps = 120;
        int batch = rows < 30_000 ? 96 : 384;
        long stepsPerEpoch = (rows + batch - 1) / batch;
        return new((int)Math.Max(FewestEpochs, FewestSteps / stepsPerEpoch), batch, "momentum", ChooseRate(target));
    }

    /// <summary>Returns the norm to which those defaults must clip the gradient if the loss's curvature is unbounded; else null.</summary>
    public static double? ChooseGradientNorm(TablePreprocessor preprocessor)
    {
        const double UnderExponential = 0.3, WithProducts = 3;
        if (preprocessor.Target.IsSkewed) return UnderExponential;
        return HasProducts(preprocessor) ? WithProducts : null;
    }

    /// <summary>Multiplies the vectors of encoded rows [n, width] by weights [ids, outputs].</summary>
    public Tensor Multiply(Tensor input, Embedding weights)
    {
        Tensor ids = input.narrow(1, offset, width).to(int64);                      // [n, n-grams]; padding is 0
        Tensor values = idf.On(input).take(ids);
        Tensor norms = ComputeNorms(ids, values);
        values = (values * (length / norms)).unsqueeze(1);                          // [n, 1, n-grams]

        Tensor sum = MultiplySlice(0);
        for (int start = slice; start < width; start += slice) sum += MultiplySlice(start);
        return sum.squeeze(1);

        Tensor MultiplySlice(int start)
        {
            int count = Math.Min(slice, width - start);
            using Tensor gathered = weights.call(ids.narrow(1, start, count));      // [n, count, outputs]
            return values.narrow(2, start, count).to(gathered.dtype).bmm(gathered);
        }
    }

    public void Dispose() => idf.Dispose();

    private static double ChooseLength(TablePreprocessor preprocessor) =>
        Leads(preprocessor) ? LengthForMomentum / Math.Sqrt(preprocessor.Columns.OfType<NgramEncoder>().Count()) : LengthBesideOthers;

    // An n-gram's norm leaves out the n-grams that later retrainings added. The result is [n, 1], or [n, n-grams] after one.
    private Tensor ComputeNorms(Tensor ids, Tensor values)
    {
        Tensor squares = values.square();
        Tensor sums = squares.sum(1, keepdim: true);
        foreach (int count in countsLatestFirst)
        {
            Tensor wasKnown = ids.le(count);
            Tensor earlierSums = (squares * wasKnown.to(squares.dtype)).sum(1, keepdim: true);
            sums = where(wasKnown, earlierSums, sums);
        }

        return sums.sqrt().clamp_min(1e-6);
    }

    // The flatter the loss, the larger the steps. The squared error has four times the curvature of two even classes' cross-entropy, which
    // flattens further with more classes, and when one class has nearly all rows.
    private static double ChooseRate(Target target)
    {
        const double OfTwoClasses = 0.06, LowImpurity = 0.2, LargestBoost = 5;
        if (!target.IsClassification) return OfTwoClasses / 4;
        double impurity = 1 - target.Shares.Sum(static share => share * share);
        double boost = Math.Clamp(LowImpurity / impurity, 1, LargestBoost);
        return OfTwoClasses * Math.Sqrt(target.Width / 2.0) * boost;
    }
}
