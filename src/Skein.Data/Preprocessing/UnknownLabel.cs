using Skein.Data.Prediction;

namespace Skein.Data.Preprocessing;

/// <summary>Chooses and words the example in a message about labels that a model does not know.</summary>
internal static class UnknownLabel
{
    /// <summary>Returns the first label in ordinal order, which depends neither on the files nor on the ranks; null without one.</summary>
    public static string? Choose(params IEnumerable<string?> labels) => labels.Min(StringComparer.Ordinal);

    /// <summary>Returns one of the labels whose class index is negative; null if there is none.</summary>
    public static string? Find(double[] classes, Func<int, string?> labelAt) =>
        Choose(Enumerable.Range(0, classes.Length).Where(row => classes[row] < 0).Select(labelAt));

    /// <summary>Shows a label beside the class that starts most like it; empty for null.</summary>
    public static string Describe(string? label, Target target)
    {
        if (label is null) return "";
        string nearest = target.Labels.MaxBy(known => known.AsSpan().CommonPrefixLength(label))!;
        return $" (one label is {CellText.Quote(label)}, and the model knows labels such as {CellText.Quote(nearest)})";
    }
}
