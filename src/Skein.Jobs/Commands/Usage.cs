using System.Globalization;
using System.Numerics;

namespace Skein.Jobs.Commands;

/// <summary>Validates option values. A failed check throws a <see cref="UsageException"/>.</summary>
internal static class Usage
{
    /// <summary>Calls a parser, and turns the format and range errors of libraries into a <see cref="UsageException"/>.</summary>
    public static T Of<T>(Func<T> read) =>
        Refusing(static error => error is FormatException or ArgumentException or OverflowException, read);

    /// <summary>Loads data, and turns the errors of missing, unreadable or bad files into a <see cref="UsageException"/>.</summary>
    public static async Task<T> OfDataAsync<T>(Func<Task<T>> load)
    {
        try
        {
            return await load();
        }
        catch (Exception error) when (IsBadData(error))
        {
            throw new UsageException(error.Message) { Cause = FailureCauses.Classify(error) };
        }
    }

    /// <summary>Returns <paramref name="value"/> if it is one of <paramref name="known"/>.</summary>
    public static string OneOf(string what, string value, IEnumerable<string> known) =>
        known.Contains(value) ? value : throw new UsageException($"unknown {what} '{value}'; choose one of: {string.Join(", ", known)}");

    /// <summary>Returns <paramref name="value"/> if it is at least <paramref name="minimum"/>.</summary>
    public static long AtLeast(string option, long value, long minimum) =>
        value >= minimum ? value : throw new UsageException($"{option} is {value}: it must be at least {minimum}");

    /// <summary>Returns <paramref name="value"/> if it is positive and in the range.</summary>
    public static double Within(string option, double value, double minimum, double maximum)
    {
        if (value > 0 && value >= minimum && value <= maximum) return value;
        string range = minimum > 0 ? $"between {minimum} and {maximum}" : $"greater than 0 and at most {maximum}";
        throw new UsageException($"{option} is {value}: it must be {range}");
    }

    /// <summary>Checks a requested number of processes against the world size that a launcher such as srun or mpirun has set.</summary>
    public static void CheckWorld(string option, int asked, ProcessGroupOptions place)
    {
        if (asked == place.WorldSize) return;
        throw new UsageException(
            $"{option} is {asked}, but this process was started as rank {place.Rank} of {place.WorldSize}: remove {option}, or start "
            + $"{asked} ranks");
    }

    /// <summary>Parses a finite number the same way in every culture: with a decimal point, and without digit separators.</summary>
    public static bool TryParseNumber<T>(ReadOnlySpan<char> text, out T value) where T : struct, INumber<T>
    {
        NumberStyles style = NumberStyles.AllowLeadingSign;
        if (typeof(T) == typeof(float) || typeof(T) == typeof(double)) style |= NumberStyles.AllowDecimalPoint | NumberStyles.AllowExponent;
        return T.TryParse(text, style, CultureInfo.InvariantCulture, out value) && T.IsFinite(value);
    }

    /// <summary>Reads data, and turns the errors of missing, unreadable or bad files into a <see cref="UsageException"/>.</summary>
    internal static T OfData<T>(Func<T> read) => Refusing(IsBadData, read);

    /// <summary>Turns the errors that the user's input causes into a <see cref="UsageException"/>, optionally reworded.</summary>
    internal static T Refusing<T>(Predicate<Exception> isOfInput, Func<T> work, Func<string, string>? reword = null)
    {
        try
        {
            return work();
        }
        catch (Exception error) when (isOfInput(error))
        {
            string message = Messages.Describe(error);
            throw new UsageException(reword?.Invoke(message) ?? message) { Cause = FailureCauses.Classify(error) };
        }
    }

    internal static void Refusing(Predicate<Exception> isOfInput, Action work) => Refusing(isOfInput, () =>
    {
        work();
        return true;
    });

    internal static bool IsBadDataOrArgument(Exception error) => IsBadData(error) || error is ArgumentException;

    internal static bool IsBadData(Exception error) =>
        error is InvalidDataException or FileNotFoundException or DirectoryNotFoundException or UnauthorizedAccessException;
}
