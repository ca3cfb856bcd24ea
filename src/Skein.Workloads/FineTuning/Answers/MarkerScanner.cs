using System.Text;
using Skein.Workloads.Language;

namespace Skein.Workloads.FineTuning.Answers;

/// <summary>Divides a text that arrives in pieces at its first marker. The whitespace before a marker belongs to that marker.</summary>
/// <param name="markers">The markers, none of which is empty.</param>
internal sealed class MarkerScanner(params string[] markers)
{
    private readonly StringBuilder held = new();

    public bool IsFound { get; private set; }

    /// <summary>The text from the marker on, once it is found.</summary>
    public string Rest => held.ToString();

    /// <summary>Takes the next piece, and returns the text that is now known to precede any marker.</summary>
    public string Read(string piece, bool isLast)
    {
        held.Append(piece);
        if (IsFound) return "";
        string text = held.ToString();
        int? start = StopSequences.FindFirst(text, markers);
        IsFound = start is not null;
        string before = isLast && !IsFound ? text : text[..(start ?? StopSequences.FindPossibleStart(text, markers))].TrimEnd();
        held.Remove(0, before.Length);
        return before;
    }
}
