using System.ComponentModel;

namespace Skein.Collectives;

/// <content>Members of release 3c5282c.</content>
public sealed partial class AlgorithmTable
{
    /// <summary>The path of the file that stores the current user's calibrated all-reduce algorithm tables.</summary>
    [Obsolete("Save returns the path."), EditorBrowsable(EditorBrowsableState.Never)]
    public static string Path => FilePath;
}
