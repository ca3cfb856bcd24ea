using System.Text;
using Skein.Core.Migrations;
using Skein.Core.Notices;

namespace Skein.Core.Files;

/// <summary>The user's choice of an encoding for files without a byte order mark, and the advice for a file that does not fit it.</summary>
/// <param name="Name">The value of <c>--encoding</c>; null for UTF-8.</param>
internal sealed record TextDecoding(string? Name)
{
    /// <summary>For the files to which no option applies, such as schemas and lists of classes.</summary>
    public static TextDecoding WithoutOption { get; } = new(Name: null) { HasOption = false };

    /// <summary>The encoding of the training data of the model that reads the file, or null. It is only suggested.</summary>
    public string? Trained { get; init; }

    private bool HasOption { get; init; } = true;

    /// <summary>Returns the encoding with a standard or Python name, such as <c>windows-1252</c> or <c>cp1252</c>; or null.</summary>
    /// <remarks>It throws for invalid bytes.</remarks>
    public static Encoding? FindEncoding(string name)
    {
        name = name.ToLowerInvariant() switch
        {
            "utf8" or "utf-8-sig" => "utf-8",
            "utf-16-le" => "utf-16le",
            "utf-16-be" => "utf-16be",
            "latin-1" => "latin1",
            var other => other,
        };
        EncodingProvider pages = CodePagesEncodingProvider.Instance;
        try
        {
            Encoding? found = name is ['c', 'p', .. var digits] && ushort.TryParse(digits, out ushort id) ? pages.GetEncoding(id) : null;
            var strict = (Encoding)(found ?? pages.GetEncoding(name) ?? Encoding.GetEncoding(name)).Clone();
            strict.DecoderFallback = DecoderFallback.ExceptionFallback;
            return strict;
        }
        catch (Exception error) when (error is ArgumentException or NotSupportedException)
        {
            return null;
        }
    }

    /// <summary>Returns the error message for a name that <see cref="FindEncoding"/> does not know.</summary>
    public static string DescribeUnknown(string name) =>
        $"--encoding must be a name such as utf-8, windows-1251, shift_jis or gbk, but is '{name}'";

    /// <summary>Returns the remedy for bytes that are invalid in this encoding.</summary>
    public string AdviseOnBytes()
    {
        if (Name is not null) return Advise($"now {Name}");
        if (Trained is not null) return Advise($"{Trained} for the training data");
        return Advise($"such as windows-1250 for Central Europe or windows-1252 for Western Europe. {GuessedEncoding.Hint}");
    }

    /// <summary>Returns the remedy for zero bytes, which UTF-16 without a mark has.</summary>
    public string AdviseOnZeros() => $"if it is UTF-16 without a byte order mark, {Advise("utf-16le or utf-16be")}";

    // The examples have no comma, since a command that lacks the option removes its clause.
    private string Advise(string examples)
    {
        if (!HasOption) return "save it as UTF-8";
        string option = LibraryBoundary.IsEntered ? "the option --encoding" : "the property Encoding of the options or --encoding";
        return $"save it as UTF-8, or name its encoding with {option} ({examples})";
    }
}
