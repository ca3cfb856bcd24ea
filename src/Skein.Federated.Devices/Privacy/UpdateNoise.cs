using Skein.Federated.Devices.Privacy.Noise;
using Skein.Federated.Devices.Updates;

namespace Skein.Federated.Devices.Privacy;

/// <summary>The clipping and noise that a client applies before anyone else sees its update. Immutable.</summary>
/// <param name="Clip">The norm that updates are scaled down to.</param>
/// <param name="Multiplier">The noise's standard deviation over that norm.</param>
/// <param name="IsLocal">Whether it hides each update, rather than the sum of all.</param>
internal sealed record UpdateNoise(double Clip, double Multiplier, bool IsLocal)
{
    /// <summary>The variance that a secure sum's members add together, over the variance needed: a third of them may drop out.</summary>
    public const double Surplus = 1.5;

    // The noise of all clients together has so many steps in a standard deviation, or half as many.
    private const int StepBits = 18;

    /// <summary>Returns the standard deviation of the noise that hides one update of that length.</summary>
    /// <param name="length">The number of values.</param>
    /// <param name="rounding">What each of them may have been moved by after clipping.</param>
    public double Deviation(int length, double rounding) => Multiplier * (Clip + (rounding * Math.Sqrt(length)));

    /// <summary>Scales an update down to the norm, and hides it if it is hidden by itself.</summary>
    /// <returns>Whether it was within the norm.</returns>
    public bool Apply(Span<float> change, RandomBytes? random)
    {
        bool isWithin = Clipping.ToNormOrZero(change, Clip);
        if (!IsLocal) return isWithin;
        new GaussianNoise(random).AddTo(change, Deviation(change.Length, 0));
        Clipping.ToSumRange(change);
        return isWithin;
    }

    /// <summary>Makes of an update what a client brings into a sum: whole numbers, in units of 2⁻³², and a weight.</summary>
    /// <param name="update">The update.</param>
    /// <param name="noise">Null for none: then it counts by its samples.</param>
    /// <param name="members">How many clients' numbers are added up before anybody sees them; null where they are seen as they are.</param>
    /// <param name="random">Where randomness is from; null for the system's cryptographic generator.</param>
    /// <param name="isWithin">Whether it was within the norm.</param>
    /// <exception cref="ArgumentException">The update is none, or has a value that no sum can hold.</exception>
    public static FixedPointSum Share(ClientUpdate update, UpdateNoise? noise, int? members, RandomBytes? random, out bool isWithin)
    {
        var share = new FixedPointSum();
        isWithin = false;
        if (noise is null)
        {
            update.Check();
            share.Add(update.Change.Span, update.Samples);
            return share;
        }

        float[] change = update.Change.ToArray();
        isWithin = noise.Apply(change, random);
        (update with { Change = change }).Check();
        share.Add(change, 1);
        if (members is { } count && !noise.IsLocal) noise.AddPart(share.Numbers, count, random);
        return share;
    }

    // What is finer than the noise's steps would stay without noise, so that it is rounded away.
    private void AddPart(Span<long> numbers, int members, RandomBytes? random)
    {
        int stepBits = Math.Max(0, (int)Math.Ceiling(Math.Log2(Deviation(numbers.Length, 0) / FixedPointSum.Unit)) - StepBits);
        double step = FixedPointSum.Unit * (1L << stepBits), deviation = Deviation(numbers.Length, step) / step;
        var noise = new DiscreteGaussian((long)Math.Ceiling(Surplus * deviation * deviation / members), random);
        long half = (1L << stepBits) >> 1;
        foreach (ref long number in numbers) number = (((number + half) >> stepBits) + noise.Next()) << stepBits;
    }
}
