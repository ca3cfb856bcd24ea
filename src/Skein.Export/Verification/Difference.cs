using System.Globalization;
using Skein.Edge;

namespace Skein.Export.Verification;

/// <summary>Measures how far an export's output is from the model's, in the units of <see cref="OnnxExporter.Tolerance"/>.</summary>
internal static class Difference
{
    /// <summary>Returns infinity if the numbers of elements differ, or only one side is NaN or infinite.</summary>
    public static double Between(OnnxTensor expected, OnnxTensor actual) => Between(ToDoubles(expected), ToDoubles(actual));

    /// <inheritdoc cref="Between(OnnxTensor, OnnxTensor)"/>
    public static double Between(double[] expected, double[] actual)
    {
        if (expected.Length != actual.Length) return double.PositiveInfinity;

        // An element near zero carries the rounding error of its neighbours' magnitude. The median ignores masks such as -1e9.
        double[] magnitudes = [.. expected.Where(double.IsFinite).Select(Math.Abs)];
        Array.Sort(magnitudes);
        double typical = Math.Max(1, magnitudes.Length == 0 ? 0 : magnitudes[(magnitudes.Length - 1) / 2]), largest = 0;
        for (int i = 0; i < expected.Length; i++)
        {
            if (expected[i].Equals(actual[i])) continue;
            double difference = Math.Abs(expected[i] - actual[i]) / Math.Max(typical, Math.Abs(expected[i]));
            largest = Math.Max(largest, double.IsNaN(difference) ? double.PositiveInfinity : difference);
        }

        return largest;
    }

    public static double[] ToDoubles(OnnxTensor tensor) => tensor.Values is float[] floats
        ? Array.ConvertAll(floats, static value => (double)value)
        : [.. tensor.Values.Cast<object>().Select(static value => Convert.ToDouble(value, CultureInfo.InvariantCulture))];
}
