namespace Skein.Training.Telemetry;

/// <summary>Reports work that a job could repeat unnoticed, such as a search of a bucket, so that a test can count it.</summary>
internal static class RepeatedWork
{
    public const string StrategyParse = "strategy parse", CheckpointSearch = "checkpoint search";

    /// <summary>Receives the name of each piece of work in the current asynchronous flow.</summary>
    public static AsyncLocal<Action<string>?> Listener { get; } = new();

    public static void Report(string name) => Listener.Value?.Invoke(name);
}
