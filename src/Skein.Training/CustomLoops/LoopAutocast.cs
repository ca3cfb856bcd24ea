using System.Runtime.CompilerServices;
using Skein.Core;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.CustomLoops;

/// <summary>
/// Runs the forward passes of a <see cref="DistributedLoop"/>'s program under <see cref="Autocast"/>. Like Hugging Face Accelerate, it
/// covers each call of a model, and converts the outputs to float32, so that the program's other code is unaffected.
/// </summary>
/// <remarks>
/// TorchSharp runs hooks only in <c>call</c>, and a program may use <c>forward</c> instead. So every layer has the hooks, and the outermost
/// call acts on them. If the model's own code uses <c>forward</c> too, no hook may ever run. Autocast then also covers the whole body of
/// each loop over batches or steps. Evaluation runs in float32, and inside the program's own <see cref="Autocast"/> scope nothing changes.
/// </remarks>
internal sealed class LoopAutocast : IDisposable
{
    // LibTorch keeps autocast for each thread, and a loop's body may await. So the region flows with the execution context, and is applied
    // to each thread while it runs in that context.
    private static readonly AsyncLocal<Region?> Flowing = new(static change => ApplyToThread(change.CurrentValue?.Type));

    [ThreadStatic]
    private static Autocast? threadScope;

    private readonly LoopJob job;
    private readonly ScalarType type;
    private readonly bool coversBodies;
    private readonly Action? unhook;
    private bool hasCast;
    private bool hasCalledModel;

    public LoopAutocast(LoopJob job, ScalarType type)
    {
        Autocast.Probe();
        foreach (LoopModel model in job.Models.All) CheckLayers(model, type);
        this.job = job;
        this.type = type;
        foreach (LoopModel model in job.Models.All)
        {
            nn.Module[] modules = [.. ModuleTree.All(model.Module)];
            coversBodies |= HidesOutputs(model.Module) || modules.DistinctBy(static module => module.GetType()).Any(CallsForward);
            // Between the layers of a Sequential, the tensors stay in half precision.
            HashSet<nn.Module> innerLayers = [.. modules.OfType<Sequential>().SelectMany(static layers => layers.children().SkipLast(1))];
            foreach (nn.Module module in modules.Where(ModuleCalls.CanBeHooked))
            {
                bool isModel = module == model.Module;
                bool converts = !innerLayers.Contains(module);
                unhook += ModuleCalls.Hook(module, _ => BeginCall(module, isModel), output => EndCall(module, output, converts));
            }
        }
    }

    private static bool HasProgramScope => Autocast.Current != threadScope;

    /// <summary>Turns autocast off until the result is disposed, also for the threads that start meanwhile.</summary>
    public static IDisposable Pause() => Enter(null);

    /// <summary>Begins an iteration of the program's loop. Its end also ends the autocast of a call that has thrown.</summary>
    public IDisposable BeginBody(LoopKind kind)
    {
        bool casts = coversBodies && kind != LoopKind.Epochs && !job.Models.AreEvaluating;
        hasCast |= casts;
        return Enter(casts ? new Region(type, Module: null, Outer: null) : null);
    }

    /// <summary>Tells the user if the forward pass of a training step has had no autocast, or may return half precision.</summary>
    public void ReportMissedCalls()
    {
        if (!hasCast)
        {
            job.Warn("mixed precision has no effect: invoke the model with call instead of forward, and in train() mode");
        }
        else if (coversBodies && !hasCalledModel)
        {
            job.Inform("the model is invoked with forward, so its outputs may be in half precision: use call to get them in float32");
        }
    }

    public void Dispose()
    {
        unhook?.Invoke();
        Flowing.Value = null;
    }

    // oneDNN's LSTM aborts the process if the processor lacks the type.
    private static void CheckLayers(LoopModel model, ScalarType type)
    {
        bool runsLstm = model.Gpu is not null || (type == bfloat16 && BFloat16Support.HasAvx512);
        if (runsLstm || !ModuleTree.All(model.Module).OfType<LSTM>().Any()) return;
        throw new NotSupportedException(
            $"the model has an LSTM, which LibTorch cannot train in {type} on this CPU: train without mixed precision, or on a GPU");
    }

    private static bool CallsForward(nn.Module module) => ModuleCode.OfAllMethods(module).CallsForward;

    // The tensors of a list or a class cannot be converted, so the loss needs autocast too.
    private static bool HidesOutputs(nn.Module model) => model.GetType().GetMethods().Any(static method =>
        method.Name == "forward" && method.ReturnType != typeof(Tensor) && !method.ReturnType.IsAssignableTo(typeof(ITuple)));

    private static OnDispose Enter(Region? region)
    {
        Region? previous = Flowing.Value;
        Flowing.Value = region;
        return new OnDispose(() => Flowing.Value = previous);
    }

    private static void ApplyToThread(ScalarType? type)
    {
        // Scopes must end in the reverse order of their start.
        if (HasProgramScope || threadScope?.Type == type) return;
        threadScope?.End();
        threadScope = type is { } half ? new Autocast(half) : null;
    }

    private void BeginCall(nn.Module module, bool isModel)
    {
        Region? outer = Flowing.Value;
        hasCalledModel |= isModel;
        if (outer?.Module is not null) return;
        bool casts = outer is not null || !job.Models.AreEvaluating;
        hasCast |= casts;
        if (casts && !HasProgramScope) Flowing.Value = new Region(type, module, outer);
    }

    private object? EndCall(nn.Module module, object? output, bool converts)
    {
        if (Flowing.Value is not { } region || region.Module != module) return output;
        Flowing.Value = region.Outer;
        bool isKnown = true;
        return converts ? ModuleCalls.Replace(output, tensor => tensor.dtype == type ? tensor.to(float32) : tensor, ref isKnown) : output;
    }

    /// <summary>A stretch of the program that runs under autocast.</summary>
    /// <param name="Type">The half-precision type.</param>
    /// <param name="Module">The module whose call it is; null for the body of a loop.</param>
    /// <param name="Outer">The body around the call, if that has autocast too.</param>
    private sealed record Region(ScalarType Type, nn.Module? Module, Region? Outer);
}
