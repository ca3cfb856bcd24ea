using System.Collections;
using System.Globalization;
using System.Reflection;
using Skein.Training.Callbacks;
using Skein.Training.Optimizers;
using TorchSharp.Modules;
using static TorchSharp.torch;
using LRScheduler = TorchSharp.torch.optim.lr_scheduler.LRScheduler;

namespace Skein.Training.CustomLoops;

/// <summary>
/// The <c>state_dict</c> of a custom loop's learning-rate schedule, as an array of numbers: the optimizer's hyperparameters, the
/// scheduler's numeric fields, and each parameter's <c>requires_grad</c>. TorchSharp's schedulers have no <c>state_dict</c>, so their
/// fields are found by reflection.
/// </summary>
/// <remarks>
/// A <see cref="Trainer"/> replays its schedulers' steps instead. Here only the program knows when it steps them, and with which metric.
/// </remarks>
internal sealed class LoopSchedule
{
    private const BindingFlags Declared = BindingFlags.Instance | BindingFlags.Public | BindingFlags.NonPublic | BindingFlags.DeclaredOnly;

    private readonly optim.Optimizer optimizer;
    private readonly bool hasScheduler;

    // A getter and a setter for each number of the state, and the values that they had when the program created the loop.
    private readonly List<Setting> settings;
    private readonly double[] initial;

    // The position of firstRate among the settings.
    private readonly int firstRateIndex;

    // The learning rate of the run's first step. It is saved with the other numbers, so that a resumed run knows it too.
    private double firstRate = double.NaN;

    // The next learning rate that a step of the run has used; NaN until then, or if the checkpoint lacks it.
    private double secondRate = double.NaN;

    // The learning rate that a restore has set, until a step uses another one; otherwise null.
    private double? restoredRate;
    private bool hasSteppedSinceRestore;

    public LoopSchedule(optim.Optimizer optimizer, LRScheduler? scheduler, IEnumerable<Parameter> parameters)
    {
        this.optimizer = optimizer;
        hasScheduler = scheduler is not null;
        settings = [.. GroupSettings.List(optimizer), new(() => firstRate, value => firstRate = value)];
        firstRateIndex = settings.Count - 1;
        if (scheduler is not null) AddFields(scheduler, []);
        foreach (Parameter parameter in parameters)
        {
            settings.Add(new(() => parameter.requires_grad ? 1 : 0, value => parameter.requires_grad = value != 0));
        }

        initial = Read();
    }

    /// <summary>The length of the array that <see cref="Save"/> returns.</summary>
    public int SavedLength => 2 * initial.Length;

    /// <summary>The learning rate of the first parameter group.</summary>
    public double Rate => optimizer.ParamGroups.First().LearningRate;

    public double[] Read() => [.. settings.Select(static setting => setting.Read())];

    public void Write(ReadOnlySpan<double> values)
    {
        for (int i = 0; i < settings.Count; i++) settings[i].Write(values[i]);
    }

    /// <summary>Returns the initial values, followed by the current values.</summary>
    public double[] Save()
    {
        double[] saved = [.. initial, .. Read()];
        // Stored checkpoints fix the array's length. The initial value of firstRate is always NaN, so secondRate takes its place.
        saved[firstRateIndex] = secondRate;
        return saved;
    }

    /// <summary>
    /// Restores the result of <see cref="Save"/>, but only the values that had changed during the saved run. The other values come from the
    /// program, which the user may have edited since: a new weight decay applies, while a decayed learning rate continues.
    /// </summary>
    public void Restore(ReadOnlySpan<double> saved, Action<string> warn)
    {
        double[] values = [.. initial];
        for (int i = 0; i < values.Length; i++)
        {
            double savedStart = i == firstRateIndex ? double.NaN : saved[i];
            double savedEnd = saved[values.Length + i];
            if (savedStart.Equals(savedEnd)) continue;
            values[i] = savedEnd;
            if (!savedStart.Equals(initial[i])) warn("the program's learning rate or schedule has changed, but the checkpoint's continues");
        }

        Write(values);
        secondRate = saved[firstRateIndex];
        restoredRate = Rate;
        hasSteppedSinceRestore = false;
    }

    /// <summary>
    /// Called before each step. After a restore, warns if the learning rate follows a counter or scheduler that is not saved, and that
    /// therefore starts from its beginning again. A rate that the program computes from the epoch or the step gets no warning.
    /// </summary>
    public void WarnIfRestarted(Action<string> warn)
    {
        if (restoredRate is { } restored && (Rate != restored || !hasSteppedSinceRestore))
        {
            if (HasUnknownScheduler(restored) || HasReturnedToStart(restored))
            {
                warn("the program changes the learning rate itself, and a scheduler or counter that the loop does not know starts again "
                    + "after a resume: pass the scheduler to the loop, register the counter in ExtraState, or compute the rate from Epochs "
                    + "or Steps");
            }

            hasSteppedSinceRestore = true;
            if (Rate != restored) restoredRate = null;
        }

        if (double.IsNaN(firstRate)) firstRate = Rate;
        if (double.IsNaN(secondRate) && Rate != firstRate) secondRate = Rate;
    }

    // Most schedulers multiply the current rate, so the rates alone do not reveal one that has restarted. The program's code does.
    private bool HasUnknownScheduler(double restored)
    {
        bool isSetBeforeStep = !hasSteppedSinceRestore && Rate != restored;
        bool isConstant = restored == firstRate && Rate == restored;
        if (hasScheduler || isSetBeforeStep || isConstant) return false;
        return ProgramCode.ListCallers().SelectMany(ProgramCode.ListMembers)
            .Any(static member => member.Name == "step" && typeof(LRScheduler).IsAssignableFrom(member.DeclaringType));
    }

    // Whether the first change since the restore has set one of the run's first two rates. A later fall to the first rate is left out,
    // because a schedule may well decay to the rate of its warm-up.
    private bool HasReturnedToStart(double restored)
    {
        if (Rate == restored || (hasScheduler && hasSteppedSinceRestore)) return false;
        return Rate == secondRate || (Rate == firstRate && (!hasSteppedSinceRestore || Rate > restored));
    }

    private static Setting CreateSetting(Type type, Func<object?> read, Action<object> write) => new(
        () => Convert.ToDouble(read(), CultureInfo.InvariantCulture),
        value => write(Convert.ChangeType(value, type, CultureInfo.InvariantCulture)));

    /// <summary>
    /// Adds a setting for every number in a scheduler's fields, including those of its base classes and nested schedulers.
    /// </summary>
    private void AddFields(LRScheduler scheduler, HashSet<LRScheduler> seen)
    {
        if (!seen.Add(scheduler)) return;
        for (Type? type = scheduler.GetType(); type is not null; type = type.BaseType)
        {
            foreach (FieldInfo field in type.GetFields(Declared).OrderBy(static field => field.Name, StringComparer.Ordinal))
            {
                AddField(scheduler, field, seen);
            }
        }
    }

    private void AddField(LRScheduler scheduler, FieldInfo field, HashSet<LRScheduler> seen)
    {
        switch (field.GetValue(scheduler))
        {
            case not null when ProgramVariable.IsNumber(field.FieldType):
                settings.Add(CreateSetting(field.FieldType, () => field.GetValue(scheduler), value => field.SetValue(scheduler, value)));
                break;
            case IList<double> and IList { IsReadOnly: false } list:
                foreach (int index in Enumerable.Range(0, list.Count))
                {
                    settings.Add(CreateSetting(typeof(double), () => list[index], value => list[index] = value));
                }

                break;
            case LRScheduler inner:
                AddFields(inner, seen);
                break;
            case IEnumerable<LRScheduler> chained:
                foreach (LRScheduler inner in chained) AddFields(inner, seen);
                break;
        }
    }
}
