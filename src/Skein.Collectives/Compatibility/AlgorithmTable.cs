using System.ComponentModel;

namespace Skein.Collectives;

/// <content>Members of release 3c5282c.</content>
public sealed partial class AlgorithmTable
{
    /// <summary>The file of this user's calibrated tables.</summary>
    [Obsolete("Save returns the path."), EditorBrowsable(EditorBrowsableState.Never)]
    public static string Path => FilePath;
}
