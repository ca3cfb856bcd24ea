using Skein.Training.Callbacks;
using Skein.Training.Telemetry;

namespace Skein.Training.Loop.BuiltIn;

/// <summary>Reports steps to the OpenTelemetry instruments.</summary>
internal sealed class InstrumentsCallback : IStepReporter
{
    public void OnStepEnd(FitContext fit, StepInfo info) => TrainingInstruments.Record(info);
}
