using System.ComponentModel;

namespace Skein.Hosting;

/// <content>Members of release 3c5282c.</content>
[EditorBrowsable(EditorBrowsableState.Never)]
public static partial class WorkerEnvironment
{
    /// <summary>
    /// Applies to this process the performance settings that the launcher gives its workers. Call it before LibTorch is loaded.
    /// </summary>
    /// <param name="localWorldSize">Not used: the cores are divided by the launcher's <c>LOCAL_WORLD_SIZE</c>.</param>
    [Obsolete("Set the project property SkeinTunesProcess to true."), EditorBrowsable(EditorBrowsableState.Never)]
    public static void Apply(int localWorldSize) => AppContext.SetSwitch("Skein.TunesProcess", true);
}
