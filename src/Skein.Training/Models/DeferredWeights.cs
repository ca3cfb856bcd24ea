using System.Runtime.CompilerServices;
using Skein.Core.Memory;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Leaves parameters in their files, in host memory or uninitialized until a strategy is attached, like PyTorch's meta device. Under ZeRO
/// stage 3, pipeline and tensor parallelism, each rank then reads only its own part; every other strategy loads them whole. Until then they
/// read as NaN, and the model must be moved only by <see cref="Move"/>, and cast only by <see cref="Cast"/>. Writing to them is
/// refused, except by <c>SafeTensors.Load</c>, which loads them whole.
/// </summary>
/// <remarks>
/// <para>
/// Call <c>Load</c> on a layer before <c>load_state_dict</c> or <c>nn.init</c>. To tie a deferred embedding, pass
/// <c>embedding.parameters().Single()</c>, because <c>embedding.weight</c> returns a new object each time. Pretrained models defer their
/// weights with <c>deferWeights: true</c>.
/// </para>
/// <para>
/// In a job, a BERT classifier whose classes change in retraining is still loaded whole. Under ZeRO stage 3, rank 0 gathers a detector to
/// score it.
/// </para>
/// </remarks>
public static class DeferredWeights
{
    // Bounds the memory that reading takes beside the parameters.
    private const long PieceElements = 4 << 20;

    // From this size of a layer, returning its memory to the system is worth the time.
    private const long LargeLayerBytes = 1 << 20;

    private static readonly ConditionalWeakTable<Tensor, WeightSource> Sources = [];

    /// <summary>Frees a CPU parameter's memory, and records where its values are. All ranks must defer the same values.</summary>
    /// <param name="parameter">As <c>named_parameters</c> returns it.</param>
    /// <param name="read">Reads its values.</param>
    internal static void Defer(Parameter parameter, WeightReader read)
    {
        ArgumentNullException.ThrowIfNull(parameter);
        ArgumentNullException.ThrowIfNull(read);
        Defer(parameter, new WeightSource(read));
    }

    /// <summary>
    /// Builds a layer on the CPU and frees its matrices at once, so that a model of many such layers is never whole. A rank that needs
    /// them builds the layer again. The values are those that <paramref name="create"/> alone gives on rank 0. Biases and other vectors
    /// stay in memory, and can be changed as usual.
    /// </summary>
    /// <param name="create">
    /// Builds and initializes the layer. It must draw only from LibTorch's default generator, and reuse no parameter of another layer.
    /// It runs again with the values that its captured variables have now; if it then builds something else, reading the weights throws.
    /// </param>
    public static T Create<T>(Func<T> create)
        where T : nn.Module
    {
        ArgumentNullException.ThrowIfNull(create);
        using Lock.Scope drawing = Core.HostProcess.GeneratorLock.EnterScope();
        var initialization = new RepeatedInitialization(create, random.get_rng_state().DetachFromDisposeScope());
        T layer = create();
        long freed = 0;
        foreach ((string name, Parameter parameter) in layer.named_parameters())
        {
            if (parameter.dim() < 2 || !CanDefer(parameter)) continue;
            freed += parameter.numel() * parameter.ElementSize;
            Defer(parameter, initialization.CreateSource(name, parameter));
        }

        // Small allocations split the freed blocks, so the next layer would not fit into them.
        if (freed >= LargeLayerBytes) NativePages.TrimHeap();
        return layer;
    }

    /// <summary>
    /// Moves a model like <c>model.to(device)</c>, but defers its parameters: they stay where they are until a strategy is attached, so the
    /// device gets only this rank's part. Call it before <c>Lora.Apply</c>. It does nothing if the device is the CPU.
    /// </summary>
    public static void Move(nn.Module model, Device device)
    {
        ArgumentNullException.ThrowIfNull(model);
        ArgumentNullException.ThrowIfNull(device);
        if (device.type == DeviceType.CPU) return;
        CheckUnmodified(model);
        foreach (IGrouping<Tensor, Parameter> tied in model.parameters().ToLookup(static Tensor (one) => one, ModelParameters.Identity))
        {
            Tensor parameter = tied.FirstOrDefault(IsDeferred) ?? tied.Key;
            // A source belongs to one object, so a parameter that the model holds through several is moved whole.
            if (tied.Any(other => !ReferenceEquals(other, parameter))) Materialize(tied, read: true);
            else if (CanDefer(parameter)) Sources.Add(parameter, WeightSource.KeepOnHost(parameter));
            if (IsDeferred(parameter)) Withhold(parameter, parameter.shape, parameter.dtype, device);
        }

        model.to(device);
    }

    /// <summary>Reads all deferred parameters of a model. It does nothing if there are none.</summary>
    public static void Load(nn.Module model)
    {
        ArgumentNullException.ThrowIfNull(model);
        CheckUnmodified(model);
        Materialize(model.parameters(), read: true);
    }

    /// <summary>Casts a model like <c>model.to(dtype)</c>, but keeps its deferred parameters deferred.</summary>
    public static void Cast(nn.Module model, ScalarType dtype)
    {
        ArgumentNullException.ThrowIfNull(model);
        CheckUnmodified(model);
        foreach (Parameter parameter in model.parameters().Where(IsDeferred)) CastOne(parameter, dtype);
        model.to(dtype);
    }

    /// <summary>Casts one parameter in place, deferred or not.</summary>
    internal static void CastOne(Parameter parameter, ScalarType dtype)
    {
        if (parameter.dtype == dtype) return;
        using DisposeScope scope = NewDisposeScope();
        if (IsDeferred(parameter)) Withhold(parameter, parameter.shape, dtype, parameter.device);
        else ParameterData.Exchange([parameter], [parameter.detach().to(dtype)]);
    }

    /// <summary>Gives the deferred parameters uninitialized memory instead of reading them, for a caller that overwrites all.</summary>
    internal static void Allocate(nn.Module model) => Allocate(model.parameters());

    /// <inheritdoc cref="Allocate(nn.Module)"/>
    internal static void Allocate(IEnumerable<Parameter> parameters) => Materialize(parameters, read: false);

    /// <summary>Checks that no deferred parameter was written. Its elements share one place, so a write cannot be replayed.</summary>
    /// <exception cref="InvalidOperationException">Something was; names the parameter.</exception>
    internal static void CheckUnmodified(nn.Module model)
    {
        foreach ((string name, Parameter parameter) in model.named_parameters())
        {
            if (!IsDeferred(parameter) || ParameterData.IsUntouched(parameter)) continue;
            throw new InvalidOperationException(
                $"the parameter '{name}' was modified while it was deferred, so the change is lost: initialize it inside the factory of "
                + "DeferredWeights.Create, or call DeferredWeights.Load on its layer first");
        }
    }

    internal static bool IsDeferred(Tensor parameter) => Sources.TryGetValue(parameter, out _);

    /// <summary>Returns the tensor that ranks make equal to get an equal parameter; null if that is read from a file.</summary>
    internal static Tensor? OriginOf(Tensor parameter) =>
        Sources.TryGetValue(parameter, out WeightSource? source) ? source.Origin : parameter;

    internal static void Forget(Tensor parameter)
    {
        if (Sources.Remove(parameter, out WeightSource? source)) source.Release?.Invoke();
    }

    /// <summary>Reduces a parameter to a range along one dimension without reading it; returns false if it is not deferred.</summary>
    internal static bool TryNarrow(Tensor parameter, int dimension, long first, long length)
    {
        if (!Sources.TryGetValue(parameter, out WeightSource? whole)) return false;
        long[] shape = parameter.shape;
        Sources.AddOrUpdate(parameter, whole.Narrow(shape, dimension, first, length));
        Withhold(parameter, [.. shape[..dimension], length, .. shape[(dimension + 1)..]], parameter.dtype, parameter.device);
        return true;
    }

    /// <summary>Fills a contiguous tensor with the elements of a parameter, deferred or not, from <paramref name="start"/> on.</summary>
    internal static void Copy(Tensor parameter, long start, Tensor target)
    {
        using DisposeScope scope = NewDisposeScope();
        Tensor flat = target.view(-1);
        if (!Sources.TryGetValue(parameter, out WeightSource? source))
        {
            flat.copy_(parameter.reshape(-1).narrow(0, start, flat.numel()));
            return;
        }

        for (long done = 0; done < flat.numel(); done += PieceElements)
        {
            long count = Math.Min(PieceElements, flat.numel() - done);
            using Tensor piece = source.Read(start + done, count);
            flat.narrow(0, done, count).copy_(piece);
        }
    }

    private static bool CanDefer(Tensor parameter) =>
        parameter.device_type == DeviceType.CPU && parameter.is_floating_point() && parameter.numel() > 0 && !IsDeferred(parameter);

    private static void Defer(Tensor parameter, WeightSource source)
    {
        Forget(parameter);
        using Tensor withheld = ParameterData.Withheld(parameter);
        using (no_grad()) parameter.set_(withheld);
        Sources.Add(parameter, source);
    }

    private static void Withhold(Tensor parameter, long[] shape, ScalarType dtype, Device device)
    {
        using DisposeScope scope = NewDisposeScope();
        ParameterData.Exchange([parameter], [full([], float.NaN, dtype, device).expand(shape)]);
    }

    private static void Materialize(IEnumerable<Parameter> parameters, bool read)
    {
        using var noGradient = no_grad();
        foreach (Parameter parameter in parameters.Where(IsDeferred))
        {
            using Tensor values = empty(parameter.shape, parameter.dtype, parameter.device);
            if (read) Copy(parameter, 0, values);
            parameter.set_(values);
            Forget(parameter);
        }
    }
}
