namespace Skein.Core;

/// <summary>Passes the time between a launcher's SIGTERM and its SIGKILL to the workers, which must save within it.</summary>
internal static class LauncherGrace
{
    private const string Variable = "SKEIN_GRACE_SECONDS";
    private const double MaxSeconds = 86_400;

    /// <summary>Returns the environment variable for a worker.</summary>
    public static KeyValuePair<string, string> ToVariable(TimeSpan grace) =>
        new(Variable, Math.Min(grace.TotalSeconds, MaxSeconds).ToString(CultureInfo.InvariantCulture));

    /// <summary>Returns this process's grace period; null if its launcher has named none.</summary>
    /// <exception cref="FormatException">The variable is not a number of seconds in range.</exception>
    public static TimeSpan? Read()
    {
        if (Environment.GetEnvironmentVariable(Variable) is not { Length: > 0 } text) return null;
        bool isValid = double.TryParse(text, CultureInfo.InvariantCulture, out double seconds) && seconds is >= 0 and <= MaxSeconds;
        if (!isValid) throw new FormatException($"{Variable} is '{text}': it must be a number of seconds from 0 to {MaxSeconds}");
        return TimeSpan.FromSeconds(seconds);
    }
}
