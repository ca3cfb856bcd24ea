namespace Skein.Collectives;

/// <summary>The rules of <c>auto</c>. A stored run must resume and replay with its original rounding, so it keeps its release's.</summary>
internal enum AlgorithmRules
{
    /// <summary>More than four ranks use <c>bruck</c>, except for large parts on 5 to 64 hosts.</summary>
    Current,

    /// <summary>More than four ranks always use <c>bruck</c>. The resolved value is <c>host-rings=False</c>.</summary>
    Bruck,

    /// <summary>
    /// The rules for up to four ranks apply to any number, without <c>bruck</c>, as in releases up to 0.3.0. The resolved value is
    /// <c>ring-collectives=True</c>.
    /// </summary>
    Rings,
}
