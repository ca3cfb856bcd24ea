namespace Skein.EndToEnd;

/// <summary>The part of a retraining in which a service is stopped.</summary>
public enum StopPhase { Preparing, Training, Saving, Exporting }

/// <summary>The host's token, SIGTERM to the service and its workers as from systemd, or SIGKILL to the service alone.</summary>
public enum StopMeans { Token, Terminate, Kill }

/// <summary>One stop of a service.</summary>
/// <param name="Phase">When it is stopped.</param>
/// <param name="Means">How it is stopped.</param>
/// <param name="AddsRows">Whether the database gains rows before the service starts again.</param>
internal sealed record ServiceStop(StopPhase Phase, StopMeans Means, bool AddsRows)
{
    private const string Step = "^Trained ", Export = "^Exporting ";

    /// <summary>Draws the moment of the stop, and returns the variables that tell it to Skein.TrainingWorker's ServiceStopper.</summary>
    /// <param name="lastRental">Identifies the retraining to interrupt.</param>
    /// <param name="reportsEveryStep">Whether the job has many steps, and each is an event.</param>
    /// <param name="savesOften">Whether the job writes checkpoints while it trains.</param>
    /// <param name="random">The source of the draw.</param>
    public (string Name, string? Value)[] Arrange(int lastRental, bool reportsEveryStep, bool savesOften, Random random)
    {
        string start = $"^Training on the rentals up to {lastRental}$";
        (string from, int events, string until) = Phase switch
        {
            StopPhase.Preparing => (start, 20, Step),
            // A killed job can resume only what it has saved.
            StopPhase.Training when Means == StopMeans.Kill => ("checkpoints/latest$", 4, Export),
            StopPhase.Training => (Step, reportsEveryStep ? 40 : 3, Export),
            StopPhase.Saving when savesOften && random.Next(2) == 0 => (@"checkpoints/step-\d+$", 12, Export),
            StopPhase.Saving => (@"run/model\.\d+\.tmp$", 8, Export),
            _ => (Export, 4, "^Serving version "),
        };
        return
        [
            ("DOTNET_STARTUP_HOOKS", SampleTests.PathOf("Skein.TrainingWorker")), ("STOP_BY", $"{Means}"), ("STOP_AFTER", start),
            ("STOP_FROM", from), ("STOP_AT", $"{1 + random.Next(events)}"), ("STOP_UNTIL", until),
        ];
    }
}
