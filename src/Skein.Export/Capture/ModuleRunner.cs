using System.Reflection;
using Skein.Core.Memory;
using Skein.Training;
using Skein.Training.Kernels;
using Skein.Training.Kernels.Attention;
using Skein.Training.Models;
using TorchSharp;

namespace Skein.Export.Capture;

/// <summary>Runs and traces a module in evaluation mode, and restores its mode and state when disposed.</summary>
internal sealed class ModuleRunner : IDisposable
{
    private const long LargeInput = 1 << 18;

    private readonly Func<Tensor[], Tensor[]> forward;
    private readonly (string Path, nn.Module Module, bool WasTraining)[] modules;
    private readonly (string Name, Tensor Tensor, Tensor Saved)[] state;

    /// <summary>Must be created and disposed inside one dispose scope.</summary>
    /// <exception cref="ExportException">A parameter or buffer cannot be exported.</exception>
    public ModuleRunner(nn.Module module, Func<Tensor[], Tensor[]> forward)
    {
        RefuseRemoteTables(module);
        this.forward = forward;
        modules = [.. module.named_modules().Prepend((name: "", module)).Select(static one => (one.name, one.module, one.module.training))];
        (string Name, Tensor Tensor)[] tensors =
        [
            .. module.named_parameters().Select(static one => (one.name, Tensor: (Tensor)one.parameter)).Concat(module.named_buffers())
                .Where(static one => one.Item2 is { IsInvalid: false })
                .DistinctBy(static one => one.Item2, ModelParameters.Identity),
        ];
        // Before the copies, which double the memory.
        OnnxFormat.RequireFits(tensors.Sum(static one => one.Tensor.numel() * one.Tensor.element_size()));
        state = [.. tensors.Select(static one => (one.Name, one.Tensor, Checked(one.Name, one.Tensor).detach().clone()))];
        module.eval();
    }

    /// <summary>Runs the module. The outputs belong to the caller's dispose scope.</summary>
    /// <exception cref="ExportException">The forward pass fails.</exception>
    public Tensor[] Run(Tensor[] inputs) => Forward([.. inputs.Select(static input => input.clone())]);

    /// <summary>Returns the outputs, or null if the module refuses these inputs.</summary>
    public Tensor[]? TryRun(Tensor[] inputs)
    {
        try
        {
            return Run(inputs);
        }
        catch (ExportException error) when (error.Failure == ExportFailure.InvalidModel)
        {
            return null;
        }
    }

    /// <summary>Records one forward pass.</summary>
    /// <exception cref="ExportException">The forward pass fails.</exception>
    public Trace Trace(Tensor[] inputs)
    {
        using var scope = NewDisposeScope();
        Tensor[] copies = [.. inputs.Select(static input => input.clone())];
        Tensor[] declared = [.. copies, .. state.Select(static one => one.Tensor)];
        Tensor[] detached = [.. declared.Select(static tensor => tensor.detach())];
        using IDisposable unfused = FusedOperator.ExcludeGpus();
        using IDisposable masked = SlidingWindow.BeginTrace();
        using var tracer = new JitTracer();
        foreach ((Tensor tensor, Tensor alias) in declared.Zip(detached)) tracer.Declare(tensor, alias);

        var hooks = new List<object>();
        int outputs;
        try
        {
            foreach ((int index, var (_, module, _)) in modules.Index().DistinctBy(static one => one.Item.Module))
            {
                AddHook(module, "register_forward_pre_hook", _ => tracer.PushScope($"{index}"), hooks);
                AddHook(module, "register_forward_hook", _ => tracer.PopScope(), hooks);
            }

            // Each output is marked by a final detach node.
            outputs = Forward(copies, static output => output.detach()).Length;
        }
        finally
        {
            foreach (object hook in hooks) hook.GetType().GetMethod("remove")!.Invoke(hook, null);
        }

        if (!tracer.IsRecording)
        {
            throw new ExportException(ExportFailure.Unsupported, "forward catches the failure of an operator, which ends the trace");
        }

        Trace trace = TraceParser.Parse(tracer.Finish(), inputs.Length, [.. state.Select(static one => one.Name)], outputs, Describe);
        TraceNode[] constants = [.. trace.Nodes.Where(static node => node.Kind == NodeKind.Tensor)];
        foreach ((TraceNode node, Tensor tensor) in constants.Zip(tracer.Constants([.. constants.Select(static node => node.Position)])))
        {
            node.Literal = tensor.MoveToOuterDisposeScope();
        }

        return trace;
    }

    /// <summary>Returns null for inputs outside the module's domain. NaN is outside too: it changes the path through attention.</summary>
    public Trace? TryTrace(Tensor[] inputs)
    {
        using (NewDisposeScope())
        {
            if (TryRun(inputs)?.All(static output => !output.isnan().any().item<bool>()) != true) return null;
        }

        return Trace(inputs);
    }

    /// <summary>Returns the value that a parameter or buffer had before the export.</summary>
    public Tensor StateOf(string name) => state.First(one => one.Name == name).Saved;

    public void Dispose()
    {
        using var scope = NewDisposeScope();
        using var noGradients = no_grad();
        foreach ((_, Tensor tensor, Tensor saved) in state)
        {
            // An unconditional copy would invalidate a pending backward pass.
            if (!tensor.IsInvalid && tensor.shape.SequenceEqual(saved.shape) && !tensor.Equals(saved)) tensor.copy_(saved);
        }

        // Parents come first, and train sets a whole subtree.
        foreach ((_, nn.Module module, bool wasTraining) in modules) module.train(wasTraining);
    }

    private static void RefuseRemoteTables(nn.Module module)
    {
        if (RemoteEmbedding.FindAll(module) is not [var first, ..]) return;
        throw new ExportException(
            ExportFailure.Unsupported,
            $"'{first.Name}' is on parameter servers: load strategy.FullState(model) into the same model with LocalEmbedding tables, and "
            + "export that");
    }

    private static Tensor Checked(string name, Tensor tensor)
    {
        using var scope = NewDisposeScope();
        string? problem = tensor.device_type != DeviceType.CPU ? $"is on {tensor.device}: call module.cpu() first"
            : MissingWeights.IsSharded(tensor) ? $"is sharded (ZeRO stage 3): {MissingWeights.Remedy}"
            : tensor.is_sparse ? "is sparse: make it dense first"
            : tensor.dtype is ScalarType.BFloat16 or ScalarType.Float16 ? $"is {tensor.dtype}: call module.to(float32) first"
            : null;
        if (problem is not null) throw new ExportException(ExportFailure.Unsupported, $"'{name}' {problem}");
        return tensor.isnan().any().item<bool>()
            ? throw new ExportException(ExportFailure.InvalidModel, $"the weights '{name}' contain NaN: the training diverged")
            : tensor;
    }

    // The hooks are declared by a generic base class, whose type arguments depend on the module's signature.
    private static void AddHook(nn.Module module, string method, Action<nn.Module> hook, List<object> hooks)
    {
        MethodInfo? register = module.GetType().GetMethod(method, [typeof(Action<nn.Module>)]);
        if (register is not null) hooks.Add(register.Invoke(module, [hook])!);
    }

    private string Describe(int module) => module == 0 ? $"({modules[0].Module.GetType().Name})"
        : $"{modules[module].Path} ({modules[module].Module.GetType().Name})";

    private Tensor[] Forward(Tensor[] inputs, Func<Tensor, Tensor>? mark = null)
    {
        // Each pass has other sizes, so the blocks that the last one freed would stay resident beside its own.
        bool isLarge = inputs.Sum(static input => input.numel()) >= LargeInput;
        if (isLarge) NativePages.TrimHeap();
        using var guard = new MatmulGuard();
        using var noGradients = no_grad();
        try
        {
            Tensor[] outputs = [.. forward(inputs).Select(mark ?? (static output => output))];
            if (isLarge) NativePages.TrimHeap();
            return guard.Error is null ? outputs : throw new InvalidOperationException(guard.Error);
        }
        catch (Exception error) when (error is not (ExportException or OutOfMemoryException or OperationCanceledException))
        {
            string reason = (guard.Error ?? error.Message).Split('\n')[0];
            throw reason.Contains("requires grad as a constant", StringComparison.Ordinal)
                ? new ExportException(
                    ExportFailure.Unsupported,
                    "forward uses a parameter that the module has not registered: call RegisterComponents() in its constructor", error)
                : new ExportException(ExportFailure.InvalidModel, $"forward fails on inputs of shape {Shapes()}: {reason}", error);
        }

        string Shapes() => string.Join(", ", inputs.Select(static input => input.IsInvalid ? "?" : $"[{string.Join(", ", input.shape)}]"));
    }
}
