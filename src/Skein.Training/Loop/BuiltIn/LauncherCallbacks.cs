namespace Skein.Training;

/// <summary>The callbacks that the launcher's environment adds to every fit. They run after the program's own.</summary>
internal static class LauncherCallbacks
{
    /// <summary>Returns the callbacks for a fit that is about to start.</summary>
    public static IEnumerable<ITrainerCallback> For(FitContext fit) => [];
}
