namespace Skein.Core.Migrations;

/// <summary>
/// Tells a program's data classes how the release that began its run prepared the data. Up to 0.6.0 they had older rules than the command,
/// which a checkpoint did not record. A program prepares its data, and builds its model from the result, before it opens a checkpoint. So
/// the answer comes through the environment: from the launcher, which has read the checkpoint, or from a refused resume's message.
/// </summary>
/// <remarks>A value is a version of the data rules, <see cref="Default"/>, or <see cref="Unrecorded"/> with an optional digest.</remarks>
internal static class ResumedData
{
    public const string Variable = "SKEIN_RESUMED_DATA";

    /// <summary>The value of a run that prepares its data as new runs do.</summary>
    public const string Current = "7";

    /// <summary>The value of a program that named no rules.</summary>
    public const string Default = "default";

    /// <summary>The value of a checkpoint that records no rules. A hyphen and the start of its preprocessing's digest may follow.</summary>
    public const string Unrecorded = "earlier";

    private const int DigestLength = 12;

    /// <summary>Replaces the variable within one flow of control, for tests that share a process.</summary>
    public static AsyncLocal<string?> Assumed { get; } = new();

    public static string Value => IsGiven ? Given! : Current;

    public static bool IsGiven => !string.IsNullOrEmpty(Given);

    /// <summary>Whether the value names the rules, instead of leaving them to a checkpoint that records none.</summary>
    public static bool IsStated => IsGiven && !Value.StartsWith(Unrecorded, StringComparison.Ordinal);

    /// <summary>Whether a program has let Skein split any data in this process.</summary>
    public static bool IsUsed { get; set; }

    /// <summary>Whether some of that data is a table, the only kind for which a program could name its rules.</summary>
    public static bool HasTable { get; set; }

    private static string? Given => Assumed.Value ?? Environment.GetEnvironmentVariable(Variable);

    /// <summary>Returns the value of a checkpoint that records no rules, given the digest of its preprocessing or null.</summary>
    public static string OfUnrecorded(string? digest) =>
        digest is { Length: >= DigestLength } ? $"{Unrecorded}-{digest[..DigestLength]}" : Unrecorded;
}
