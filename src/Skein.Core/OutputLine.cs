namespace Skein.Core;

/// <summary>The kinds of line that a job prints, apart from notices. The names pass between processes.</summary>
internal enum LineKind { Progress, Trace, Debug, Information, Warning, Error, Critical }

/// <summary>
/// A line of a job's output. Pipes and clusters carry only text, so for a program that reads the line, a tag follows with its kind and any
/// cause: <c>skein: the disk is full [skein Warning Environment 16]</c>. The number is the length of the text.
/// </summary>
internal sealed record OutputLine(LineKind Kind, string Text)
{
    /// <summary>The environment variable that asks a process to tag the lines on its console.</summary>
    public const string Variable = "SKEIN_TAG_LINES";

    private const string Opening = " [skein ";

    /// <summary>Whether a program reads this job's lines, in this process or in one that has started it.</summary>
    public static bool IsTagged => !HostProcess.UsesConsole || Environment.GetEnvironmentVariable(Variable) == "1";

    /// <summary>Precedes the text on a console, but not in a logger. A launcher or a cluster may add a rank or a node to it.</summary>
    public string Prefix { get; init; } = "";

    /// <summary>The cause, if this is the error that ends a process.</summary>
    public FailureCause? Cause { get; init; }

    /// <summary>Reads a tagged line; null for any other.</summary>
    public static OutputLine? Parse(string line)
    {
        line = line.TrimEnd('\r');
        int end = line.LastIndexOf(Opening, StringComparison.Ordinal);
        if (end < 0 || !line.EndsWith(']')) return null;
        string[] fields = line[(end + Opening.Length)..^1].Split(' ');
        if (!Enum.TryParse(fields[0], out LineKind kind) || !uint.TryParse(fields[^1], out uint length)) return null;

        int start = (int)Math.Max(0, end - length);
        FailureCause? cause = fields.Length == 3 && Enum.TryParse(fields[1], out FailureCause known) ? known : null;
        return new(kind, line[start..end]) { Prefix = line[..start], Cause = cause };
    }

    /// <summary>Returns the line to write.</summary>
    public string Format(bool isTagged) =>
        isTagged ? $"{this}{Opening}{Kind}{(Cause is null ? "" : $" {Cause}")} {Text.Length}]" : ToString();

    /// <summary>Writes the line to standard error, or to the host's log.</summary>
    public void Write() => HostProcess.WriteLine(Format(IsTagged));

    /// <summary>Returns the line without a tag.</summary>
    public override string ToString() => Prefix + Text;
}
