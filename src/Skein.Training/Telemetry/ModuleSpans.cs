using System.Diagnostics;
using Skein.Collectives.Recording;
using Skein.Training.Strategies.DataParallelism;
using static TorchSharp.torch;

namespace Skein.Training.Telemetry;

/// <summary>
/// Tells a trace what each module of a model takes, forward and backward. That costs some microseconds a module, so that of small models
/// not every step is looked at: only as many as take a hundredth of the time. Not thread-safe.
/// </summary>
/// <remarks>
/// A backward pass comes to the inputs of modules in reverse order (see <see cref="BackwardObserver"/>); what it has done since the one
/// before is the module's, and whatever the program computes between it and the next.
/// </remarks>
internal sealed class ModuleSpans : IDisposable
{
    private const double LargestShare = 0.01;

    // What it takes to look at a step is so many times what is measured of it: the rest is in the backward pass, and in what is collected
    // later.
    private const int TimesMeasured = 6;

    private readonly TraceLog trace;
    private readonly SampledSteps sampled = new();
    private readonly Action? unhook;
    private readonly Stack<long> calls = [];
    private bool isOn = true;
    private int looks;
    private long spent;
    private long min = long.MaxValue;

    // Until when the backward pass is told, and the module that it ends with: its input needs no gradient.
    private long told;
    private string? last;

    private ModuleSpans(nn.Module model, TraceLog trace)
    {
        this.trace = trace;
        unhook = ModuleCalls.HookAll(model, "model", Begin, (_, name, _) => End(name));
    }

    /// <summary>Follows a model, if this process leaves a trace.</summary>
    public static ModuleSpans? Of(nn.Module model) =>
        TraceLog.OfThisProcess is { IsAsked: true } trace ? new ModuleSpans(model, trace) : null;

    /// <summary>A backward pass begins.</summary>
    public void BeginBackward(long now) => told = now;

    /// <summary>It is over.</summary>
    public void EndBackward(long now)
    {
        if (isOn && last is not null && now > told) trace.Add(TraceKind.Backward, last, told, now);
        last = null;
    }

    /// <summary>A step is over: the next one is traced or not, and its modules are looked at or not.</summary>
    public void EndStep()
    {
        bool isFirst = !trace.IsOn;
        trace.EndStep();
        // The first time is mostly compiling.
        if (spent > 0 && ++looks > 1) min = Math.Min(min, spent);
        spent = 0;
        bool isNext = sampled.Next(looks > 1 ? (long)(TimesMeasured * min / LargestShare) : 0);
        isOn = trace.IsOn && (isFirst || isNext);
        calls.Clear();
        last = null;
    }

    /// <inheritdoc/>
    public void Dispose() => unhook?.Invoke();

    private void Begin(object?[] inputs, string name, bool isLeaf)
    {
        if (!isOn) return;
        long start = Stopwatch.GetTimestamp();
        // A module with children may change its input in place, which what tells of a backward pass does not allow.
        if (isLeaf && is_grad_enabled())
        {
            int input = Array.FindIndex(inputs, static input => input is Tensor { requires_grad: true });
            if (input < 0) last = name;
            else inputs[input] = BackwardNotice.At((Tensor)inputs[input]!, () => Reached(name));
        }

        long now = Stopwatch.GetTimestamp();
        spent += now - start;
        calls.Push(now);
    }

    private void End(string name)
    {
        if (!isOn || !calls.TryPop(out long began)) return;
        told = Stopwatch.GetTimestamp();
        trace.Add(TraceKind.Forward, name, began, told);
    }

    // In the backward pass, where nothing may throw.
    private void Reached(string name)
    {
        long now = Stopwatch.GetTimestamp();
        trace.Add(TraceKind.Backward, name, told, now);
        told = now;
    }
}
