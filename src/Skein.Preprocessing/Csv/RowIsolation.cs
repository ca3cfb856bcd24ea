namespace Skein.Preprocessing.Csv;

/// <summary>The errors of private data that could be read only by letting one sample decide about others.</summary>
/// <remarks>
/// A refusal reaches only the data's owner, before anything is sent. Skipping would not do: the skipped rows would depend on that sample.
/// <para>
/// A table's columns come from its first row, or from <c>--header false</c> with <c>--separator</c>, and its quoting from <c>--quote</c>
/// and <c>--escape</c>. A quoted <c>"NA"</c> is text. Refused are rows of titles, totals or notes, two JSON keys for one column, several
/// sheets without <c>--sheet</c>, and a malformed record, even with <c>--skip-bad-rows</c>.
/// </para>
/// <para>
/// Each image and its own boxes decide whether the boxes rotate with it. The folders decide which images are used, and a DICOM file's own
/// header and name decide whether it is. Refused are masks or source scans among a classifier's images, annotations in two formats, a
/// folder without annotations, <c>--skip-bad-rows</c> for images with masks, an archive of only scouts or screen captures, a secondary
/// capture beside its study's images, and a line of a split's list that matches no file name or several. A private simulation refuses
/// <c>--partition drawn:K</c>, and a simulated site without rows still adds its noise.
/// </para>
/// </remarks>
internal static class RowIsolation
{
    public const string Reason = "under differential privacy, no sample may decide how others are read";

    public static InvalidDataException Refuse(string finding, string remedy) => new($"{finding}, and {Reason}: {remedy}");

    /// <summary>Returns the error for a row of totals, which holds every protected row a second time, or for notes.</summary>
    public static InvalidDataException RefuseFooter(string file, string footer) => Refuse($"{file} ends with {footer}", "delete that");
}
