namespace Skein.Data.Csv;

/// <summary>The errors of private data that could be read only by letting one sample decide about others.</summary>
/// <remarks>
/// A refusal reaches only the data's owner, before anything is sent. Skipping would not do: the skipped rows would depend on that sample.
/// </remarks>
internal static class RowIsolation
{
    public const string Reason = "under differential privacy, no sample may decide how others are read";

    public static InvalidDataException Refuse(string finding, string remedy) => new($"{finding}, and {Reason}: {remedy}");

    /// <summary>Returns the error for a row of totals, which holds every protected row a second time, or for notes.</summary>
    public static InvalidDataException RefuseFooter(string file, string footer) => Refuse($"{file} ends with {footer}", "delete that");
}
