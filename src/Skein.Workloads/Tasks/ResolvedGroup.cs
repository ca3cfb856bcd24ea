using System.Globalization;

namespace Skein.Workloads.Tasks;

/// <summary>The <see cref="ResolvedValues"/> that follow from the same options, such as those of a model or of a strategy.</summary>
/// <param name="values">All values of the job.</param>
/// <param name="key">The name under which a run stores the digest.</param>
/// <param name="digest">Identifies the values of those options in this job.</param>
internal sealed class ResolvedGroup(ResolvedValues values, string key, string digest)
{
    /// <summary>The text of an optional value that is not set.</summary>
    public const string None = "none";

    private const char ListSeparator = '/';

    /// <summary>Returns a group outside any job, in which every choice is the default.</summary>
    public static ResolvedGroup CreateEmpty() => new(new(), key: "", digest: "");

    /// <summary>Opens a group whose values also depend on further conditions; see <see cref="ResolvedValues.Open"/>.</summary>
    public ResolvedGroup Open(string name, IEnumerable<string> conditions) => values.Open(name, [digest, .. conditions]);

    /// <summary>Returns a stored value, unless it was chosen for other options.</summary>
    public string? Find(string name) => (values.FindStored(key) ?? digest) == digest ? values.FindStored(name) : null;

    /// <summary>Records a choice that the data has decided.</summary>
    public void Record(string name, string text) => values.Record(name, text);

    /// <summary>Returns the stored value or else the default, and records it. Call it even if an option overrides the result.</summary>
    /// <exception cref="ArgumentException">The stored value has another type.</exception>
    public T Choose<T>(string name, T usual)
    {
        string? text = Find(name);
        T value = text is null ? usual : Parse<T>(name, text);
        values.Record(name, text ?? Format(value), bindsFolds: Format(value) != Format(usual));
        return value;
    }

    /// <summary>Chooses a list of one or more words as a whole, so that a later default may add or remove some.</summary>
    public string[] ChooseList(string name, IEnumerable<string> usual) =>
        Choose(name, string.Join(ListSeparator, usual)).Split(ListSeparator);

    private static string Format(object? value) => value is null ? None : Convert.ToString(value, CultureInfo.InvariantCulture)!;

    private static T Parse<T>(string name, string text)
    {
        Type? optional = Nullable.GetUnderlyingType(typeof(T));
        if (optional is not null && text == None) return default!;
        try
        {
            object value = Convert.ChangeType(text, optional ?? typeof(T), CultureInfo.InvariantCulture);
            // Every whole number is a count.
            return value is int and < 0 ? throw new OverflowException() : (T)value;
        }
        catch (Exception error) when (error is FormatException or OverflowException)
        {
            throw new ArgumentException($"'resolved' has the invalid value {name}={text}: correct or remove it", error);
        }
    }
}
