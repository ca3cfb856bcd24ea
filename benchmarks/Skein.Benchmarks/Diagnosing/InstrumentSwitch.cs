using System.Diagnostics;
using System.Diagnostics.Metrics;
using System.Reflection;
using Skein.Collectives.Operations;
using Skein.Training.Telemetry;

namespace Skein.Benchmarks.Diagnosing;

/// <summary>
/// Takes their listeners from the instruments and activities that there are, and gives them back. The public way is to end the exporters
/// and begin new ones, which costs the following steps more than what is to be measured.
/// </summary>
internal sealed class InstrumentSwitch
{
    private const BindingFlags Hidden = BindingFlags.Instance | BindingFlags.NonPublic;

    private readonly List<(FieldInfo Field, object Owner, object? On, object? Off)> places = [];

    public InstrumentSwitch()
    {
        FieldInfo listeners = typeof(ActivitySource).GetField("_listeners", Hidden)!;
        places.Add((listeners, TrainingInstruments.Activities, listeners.GetValue(TrainingInstruments.Activities), null));
        FieldInfo subscriptions = typeof(Instrument).GetField("_subscriptions", Hidden)!;
        using var finder = new MeterListener
        {
            InstrumentPublished = (instrument, _) => places.Add(
                (subscriptions, instrument, subscriptions.GetValue(instrument), Activator.CreateInstance(subscriptions.FieldType))),
        };
        finder.Start();
    }

    public void Set(bool isOn)
    {
        foreach ((FieldInfo field, object owner, object? on, object? off) in places) field.SetValue(owner, isOn ? on : off);
        if (TrainingInstruments.Activities.HasListeners() != isOn || CollectiveInstruments.AreHeard != isOn)
        {
            throw new InvalidOperationException("this runtime keeps the listeners of instruments elsewhere");
        }
    }
}
