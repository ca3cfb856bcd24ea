using System.Numerics.Tensors;
using Skein.Data.Prediction;
using Skein.Data.Preprocessing.Encoders;
using Skein.Data.Preprocessing.Plan;

namespace Skein.Data.Preprocessing.Probing;

/// <summary>
/// What the texts and the other columns of a sample contribute. Each gain is a decrease of the cross-validated squared error, as a share of
/// the error without any column, and is 0 if it could be chance.
/// </summary>
/// <remarks>
/// Without <c>--model</c>, these gains choose the model. It is linear if the text matters and the other columns act linearly, and gets
/// products of those columns with the text's scores if they interact. Otherwise it is the MLP, which reads the text as TF-IDF or as words.
/// An explicit <c>--model linear</c> has no products, and an explicit <c>--model mlp</c> always reads words.
/// </remarks>
/// <param name="OfText">The gain of a linear model from the texts, if it has the other columns.</param>
/// <param name="OfOthers">Its gain from the other columns, if it has the texts.</param>
/// <param name="OfCurves">The further gain from non-linear functions of the other columns.</param>
/// <param name="OfProducts">The further gain from interactions between the texts and the other columns.</param>
internal sealed record TextProbe(double OfText, double OfOthers, double OfCurves, double OfProducts)
{
    // About this share of the text's gain is lost when a network reads a small table. It shrinks with the root of any further rows.
    private const double LostByClassifier = 0.25, LostByRegressor = 0.07, RowsOfSmallTable = 4000;

    // From here on, a network that reads words learns their interactions before it memorizes the rows.
    private const int RowsForWords = 30_000;

    // The length of the categories, and of the numbers, beside texts of length 1; and the constant feature.
    private const float OtherScale = 0.5f, Bias = 0.2f;

    private const double MinStandardErrors = 3, MinUsefulGain = 0.01, MinNonLinearGain = 0.025;

    public bool AreOthersUseful => OfOthers > MinUsefulGain;

    /// <summary>
    /// Chooses the linear model unless a network would gain more than it loses. A network that reads words memorizes the rows before it has
    /// learned a curve, but only it learns from a text that has interactions and no effect of its own.
    /// </summary>
    /// <param name="hasClasses">Whether the task is a classification.</param>
    /// <param name="rows">The number of training rows in the whole table.</param>
    /// <param name="affordsProducts">Whether <see cref="NgramUse.Multiplied"/> is possible.</param>
    public NgramUse Choose(bool hasClasses, long rows, bool affordsProducts)
    {
        double lost = OfText * (hasClasses ? LostByClassifier : LostByRegressor) * Math.Sqrt(Math.Min(1, RowsOfSmallTable / rows));
        bool networkPays = OfCurves + OfProducts >= Math.Max(lost, MinNonLinearGain);
        if (networkPays && OfCurves > OfProducts) return NgramUse.Embedded;
        if (OfText == 0) return NgramUse.Never;
        if (affordsProducts && OfProducts >= MinNonLinearGain) return NgramUse.Multiplied;
        return networkPays && rows >= RowsForWords ? NgramUse.Never : NgramUse.Leading;
    }

    /// <param name="sample">The rows.</param>
    /// <param name="encoders">One for each of its columns, or null. At least one has n-grams, and at least one has none.</param>
    /// <param name="target">The target, with its scale.</param>
    public static TextProbe Measure(RowSample sample, ColumnEncoder?[] encoders, Target target)
    {
        if (sample.Targets.Count == 0) return new(0, 0, 0, 0);
        List<(NgramEncoder Encoder, Column Column)> texts = [];
        List<float[]> categories = [], numbers = [];
        foreach ((int index, ColumnEncoder? encoder) in encoders.Index())
        {
            if (encoder is NgramEncoder ngrams) texts.Add((ngrams, sample.CopyColumn(index)));
            else if (encoder is not null) (encoder is CategoryEncoder ? categories : numbers).AddRange(Encode(encoder, sample, index));
        }

        var constant = SparseRows.OfNumber([.. sample.Targets.Select(static _ => 1f)], Bias);
        SparseRows[] textParts = [.. texts.Select(text => SparseRows.OfText(text.Encoder, text.Column, 1 / MathF.Sqrt(texts.Count)))];
        SparseRows[] otherParts =
        [
            .. categories.Select(ids => SparseRows.OfCategory(ids, OtherScale / MathF.Sqrt(categories.Count))),
            .. numbers.Select(values => SparseRows.OfNumber(values, OtherScale / MathF.Sqrt(numbers.Count))),
        ];

        var linear = new LinearProbe(target, sample.Targets, AssignFolds([.. texts.Select(static text => text.Column)]));
        float[] withNone = linear.ComputeErrors(constant);
        float[] withText = linear.ComputeErrors(SparseRows.Join([constant, .. textParts]));
        float[] withOthers = linear.ComputeErrors(SparseRows.Join([constant, .. otherParts]));
        float[] withBoth = linear.ComputeErrors(SparseRows.Join([constant, .. textParts, .. otherParts]));

        BinnedFeature prediction = BinPredictions(linear.ToPredictions(withText), target.Width);
        BinnedFeature[] features = [.. categories.Select(BinnedFeature.OfCategory), .. numbers.Select(BinnedFeature.OfNumber)];
        (double curves, double products) = new InteractionScan([.. withBoth], target.Width).Measure(prediction, features);
        double total = Math.Max(withNone.Sum(static error => error * error), double.Epsilon);
        return new(Share(withOthers, withBoth), Share(withText, withBoth), curves / total, products / total);

        double Share(float[] before, float[] after) => MeasureGain(before, after, target.Width) / total;
    }

    // Returns each of a column's features, with a value for every row.
    private static IEnumerable<float[]> Encode(ColumnEncoder encoder, RowSample sample, int column)
    {
        int width = encoder.Width;
        int rows = sample.Targets.Count;
        var encoded = new float[rows * width];
        encoder.Encode(sample.CopyColumn(column), encoded, width);
        for (int feature = 0; feature < width; feature++)
        {
            var values = new float[rows];
            for (int row = 0; row < rows; row++) values[row] = encoded[(row * width) + feature];
            yield return values;
        }
    }

    // Equal texts share a fold, since a text that only identifies its rows must not look useful. A frequent one, such as "no
    // comment", is spread over all folds: otherwise the model of its fold would have few rows to learn the other columns from.
    private static int[] AssignFolds(Column[] texts)
    {
        const int FewestCopies = 10, RowsPerCopy = 50;
        var folds = new int[texts[0].Length];
        string[] joined = [.. Enumerable.Range(0, folds.Length).Select(row => string.Concat(texts.Select(text => text.Texts[row])))];
        var copies = joined.CountBy(static text => text).ToDictionary();
        for (int row = 0; row < folds.Length; row++)
        {
            bool isFrequent = copies[joined[row]] > Math.Max(FewestCopies, folds.Length / RowsPerCopy);
            ulong key = isFrequent ? ValidationSplit.Mix((ulong)row) : (ulong)CellKeys.ToKey(joined[row]);
            folds[row] = (int)(key % LinearProbe.Folds);
        }

        return folds;
    }

    private static BinnedFeature BinPredictions(float[] predictions, int outputs) => outputs <= 2
        ? BinnedFeature.OfNumber([.. predictions.Chunk(outputs).Select(static row => row[0])])
        : BinnedFeature.OfCategory([.. predictions.Chunk(outputs).Select(static row => (float)TensorPrimitives.IndexOfMax<float>(row))]);

    // The gain from the best multiple of the change between two models, which makes up for one that is underfitted or overfitted.
    private static double MeasureGain(float[] before, float[] after, int outputs)
    {
        double agreement = 0, variance = 0, squaredChange = 0;
        for (int start = 0; start < before.Length; start += outputs)
        {
            double ofRow = 0;
            for (int at = start; at < start + outputs; at++)
            {
                double change = before[at] - after[at];
                ofRow += before[at] * change;
                squaredChange += change * change;
            }

            agreement += ofRow;
            variance += ofRow * ofRow;
        }

        return agreement > MinStandardErrors * Math.Sqrt(variance) ? agreement * agreement / squaredChange : 0;
    }
}
