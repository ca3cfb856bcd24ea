namespace Skein.Workloads.Tasks;

/// <summary>Adds real numbers from 2^-128 to 2^256 as digits of 32 bits, so that the sum needs no agreed scale and has no order.</summary>
internal static class RealSum
{
    /// <summary>The number of integers for each sum.</summary>
    public const int Length = 12;

    private const int DigitBits = 32, LowestBit = -128;
    private const double Largest = 1e77;

    public static void Add(Span<long> sums, int index, double value)
    {
        value = double.IsNaN(value) ? Largest : Math.Clamp(value, -Largest, Largest);
        for (int place = Length - 1; place >= 0 && value != 0; place--)
        {
            int exponent = LowestBit + (place * DigitBits);
            long digit = (long)Math.ScaleB(value, -exponent);
            sums[(index * Length) + place] += digit;
            value -= Math.ScaleB(digit, exponent);
        }
    }

    public static double Read(ReadOnlySpan<long> sums, int index)
    {
        double sum = 0;
        for (int place = Length - 1; place >= 0; place--)
        {
            sum += Math.ScaleB(sums[(index * Length) + place], LowestBit + (place * DigitBits));
        }

        return sum;
    }
}
