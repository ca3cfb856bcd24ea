using System.Diagnostics;
using Skein.Training.Telemetry;

namespace Skein.Training.Loop.BuiltIn;

/// <summary>Reports steps as OpenTelemetry activities, and to the trace.</summary>
internal sealed class TelemetryCallback(ModuleSpans? modules) : ITrainerCallback
{
    // An activity for every step would slow short steps down, and flood a collector.
    private const int SpansPerSecond = 5;

    private readonly SampledSteps spans = new();
    private Activity? activity;

    public void OnStepStart(FitContext fit) =>
        activity = spans.Next(Stopwatch.Frequency / SpansPerSecond) ? TrainingInstruments.Activities.StartActivity("step") : null;

    public void OnStepEnd(FitContext fit, StepInfo info)
    {
        modules?.EndStep();
        activity?.SetTag("skein.training.step", fit.Position.TotalSteps).Dispose();
    }

    public void OnFitInterrupted(FitContext fit, Exception? exception) => activity?.Dispose();
}
