using System.Numerics.Tensors;
using Skein.Federated.Devices.Updates;

namespace Skein.Federated.Devices.Privacy.Noise;

/// <summary>Clips updates to a maximum norm, which bounds the influence of one record or client for differential privacy.</summary>
internal static class Clipping
{
    // Rounding to single precision, twice, lengthens by no more than that.
    private const double Shorter = 1 - (1.0 / (1 << 22));

    /// <summary>Scales an update down to the norm, if it is longer (Abadi et al. 2016, "Deep learning with differential
    /// privacy").</summary>
    /// <param name="update">All of one contribution.</param>
    /// <param name="norm">The maximum Euclidean norm, above 0.</param>
    /// <returns>Whether it was within the norm.</returns>
    /// <exception cref="ArgumentException">The update contains NaN or infinite values.</exception>
    public static bool ToNorm(Span<float> update, double norm)
    {
        if (!(norm > 0)) throw new ArgumentOutOfRangeException(nameof(norm), $"the clipping norm is {norm}: it must be above 0");
        double squares = 0;
        foreach (float value in update) squares += (double)value * value;
        if (!double.IsFinite(squares))
        {
            throw new ArgumentException("the update contains NaN or infinite values and cannot be clipped", nameof(update));
        }

        double length = Math.Sqrt(squares);
        if (length <= norm) return true;
        TensorPrimitives.Multiply(update, (float)(norm / length * Shorter), update);
        return false;
    }

    /// <summary>Clips like <see cref="ToNorm"/>, but zeroes a contribution with NaN or infinite values: an error would reveal it.</summary>
    public static bool ToNormOrZero(Span<float> update, double norm)
    {
        if (float.IsFinite(TensorPrimitives.MaxMagnitude(update))) return ToNorm(update, norm);
        update.Clear();
        return false;
    }

    /// <summary>
    /// Clamps noisy values to the range of a <see cref="FixedPointSum"/>, so that large noise is not rejected as divergence. This is
    /// post-processing, which costs no privacy.
    /// </summary>
    public static void ToSumRange(Span<float> noisy)
    {
        float largest = float.BitDecrement(FixedPointSum.Limit);
        TensorPrimitives.Clamp(noisy, -largest, largest, noisy);
    }
}
