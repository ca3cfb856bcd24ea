using System.ComponentModel;

namespace Skein.Training;

/// <content>Members of release 3c5282c.</content>
public sealed partial record MeshShape
{
    /// <inheritdoc cref="Axes"/>
    [Obsolete("Use Axes."), EditorBrowsable(EditorBrowsableState.Never)]
    public IReadOnlyList<(string Name, int Size)> Dimensions => Axes;
}
