namespace Skein.Core.Migrations;

/// <summary>
/// Releases up to 0.6.0 read a table that was not UTF-8 as Windows-1252, and recorded that neither in the model nor in the run. So only the
/// user can supply the encoding, which gives the same categories and rows as then.
/// </summary>
internal static class GuessedEncoding
{
    /// <summary>The sentence that tells the user so.</summary>
    public const string Hint = "A model or run that Skein 0.6 or older trained without the option needs windows-1252";
}
