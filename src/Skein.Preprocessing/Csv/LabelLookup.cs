namespace Skein.Preprocessing.Csv;

/// <summary>
/// Finds a label's class: exactly, or else by meaning, where <c>1.0</c> is <c>1</c>, <c>TRUE</c> is <c>yes</c>, and letter case is ignored.
/// Thread-safe.
/// </summary>
internal sealed class LabelLookup
{
    private readonly Dictionary<string, int> exact = [], byMeaning = [], byLetters = new(StringComparer.OrdinalIgnoreCase);

    /// <summary>Indexes the classes.</summary>
    public LabelLookup(IEnumerable<string> labels)
    {
        foreach ((int index, string label) in labels.Index())
        {
            exact[label] = index;
            exact.TryAdd(CellText.Requote(label), index);
            if (!byLetters.TryAdd(label, index)) byLetters[label] = -1;
            if (!byMeaning.TryAdd(MeaningOf(label), index)) byMeaning[MeaningOf(label)] = -1;
        }
    }

    /// <summary>Returns the index of a label's class, or -1 if there is none.</summary>
    public int IndexOf(string label) => exact.TryGetValue(label, out int index) || byLetters.TryGetValue(label, out index)
        ? index
        : byMeaning.GetValueOrDefault(MeaningOf(label), -1);

    /// <summary>Returns the value of a label that is a number or a boolean; otherwise null. Codes such as 007 are not numbers.</summary>
    public static decimal? ValueOf(string label) => label.Trim().ToLowerInvariant() switch
    {
        "true" or "yes" or "t" or "y" => 1,
        "false" or "no" or "f" or "n" => 0,
        ['0', >= '0' and <= '9', ..] => null,
        var text =>
            decimal.TryParse(text.Replace(',', '.'), NumberStyles.Float, CultureInfo.InvariantCulture, out decimal value) ? value : null,
    };

    /// <summary>Returns a text that is the same for all spellings of a label.</summary>
    public static string MeaningOf(string label) =>
        ValueOf(label)?.ToString("G29", CultureInfo.InvariantCulture) ?? label.Trim().ToLowerInvariant();
}
