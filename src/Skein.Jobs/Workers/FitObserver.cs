namespace Skein.Jobs;

/// <summary>Shows a test the data with which each fit of the current asynchronous flow begins.</summary>
internal static class FitObserver
{
    public static AsyncLocal<Action<Worker>?> OfWorkers { get; } = new();

    public static AsyncLocal<Action<DeviceData>?> OfSites { get; } = new();
}
