namespace Skein.Collectives.Connections;

/// <summary>Formats the reason for a rank's exit as one short line, which the other ranks show in their errors.</summary>
internal static class LeavingReason
{
    /// <summary>The length in characters at which a reason is truncated.</summary>
    public const int MaximumLength = 300;

    /// <summary>The error's type and the first line of its message, without the job's secret.</summary>
    public static string Of(Exception error, JobSecret? secret)
    {
        string line = error.Message.Split('\n', 2)[0];
        if (secret is not null) line = line.Replace(secret.ToHex(), "(the job's secret)", StringComparison.OrdinalIgnoreCase);
        return Clean($"{error.GetType().Name}: {line}");
    }

    /// <summary>Reduces text received from another rank to one short line.</summary>
    public static string Clean(string text)
    {
        string line = string.Concat(text.Select(static letter => char.IsControl(letter) ? ' ' : letter)).Trim();
        if (line.Length <= MaximumLength) return line;
        int end = MaximumLength - 1;
        return line[..(char.IsHighSurrogate(line[end - 1]) ? end - 1 : end)] + "…";
    }
}
