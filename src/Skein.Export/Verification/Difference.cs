using System.Globalization;
using System.Numerics;

namespace Skein.Export.Verification;

/// <summary>Measures how far an export's output is from the model's, in the units of <see cref="OnnxExporter.Tolerance"/>.</summary>
/// <remarks>
/// A difference is absolute for outputs up to 1. Above that, it is relative to the value, the output's median magnitude or the regression
/// target's standard deviation, whichever is largest.
/// </remarks>
internal static class Difference
{
    private const int MedianSamples = 4095;

    /// <summary>Returns infinity if the numbers of elements differ, or only one side is NaN or infinite.</summary>
    public static double Between(OnnxTensor expected, OnnxTensor actual) =>
        expected.Values is float[] left && actual.Values is float[] right
        ? Between<float>(left, right)
        : Between<double>(ToDoubles(expected), ToDoubles(actual));

    /// <inheritdoc cref="Between(OnnxTensor, OnnxTensor)"/>
    /// <param name="expected">The model's output.</param>
    /// <param name="actual">The export's.</param>
    /// <param name="unit">A factor that both applied to the network's output, such as the spread of a regression target.</param>
    public static double Between<T>(ReadOnlySpan<T> expected, ReadOnlySpan<T> actual, double unit = 1) where T : INumber<T>
    {
        if (expected.Length != actual.Length) return double.PositiveInfinity;

        // An element near zero carries the rounding error of its neighbours' magnitude. The median ignores masks such as -1e9.
        var magnitudes = new List<double>();
        for (int i = 0; i < expected.Length; i += 1 + (expected.Length / MedianSamples))
        {
            if (T.IsFinite(expected[i])) magnitudes.Add(Math.Abs(double.CreateChecked(expected[i])));
        }

        magnitudes.Sort();
        double typical = Math.Max(Math.Max(1, unit), magnitudes.ElementAtOrDefault((magnitudes.Count - 1) / 2)), largest = 0;
        for (int i = 0; i < expected.Length; i++)
        {
            (double wanted, double found) = (double.CreateChecked(expected[i]), double.CreateChecked(actual[i]));
            if (wanted.Equals(found)) continue;
            double difference = Math.Abs(wanted - found) / Math.Max(typical, Math.Abs(wanted));
            largest = Math.Max(largest, double.IsNaN(difference) ? double.PositiveInfinity : difference);
        }

        return largest;
    }

    public static double[] ToDoubles(OnnxTensor tensor) =>
        [.. tensor.Values.Cast<object>().Select(static value => Convert.ToDouble(value, CultureInfo.InvariantCulture))];
}
