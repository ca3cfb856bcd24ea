using System.Runtime.CompilerServices;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>Reads a range of a parameter's elements in row-major order.</summary>
/// <param name="start">The first element.</param>
/// <param name="count">The number of elements.</param>
/// <returns>A one-dimensional tensor of any floating-point dtype, which the caller disposes.</returns>
public delegate Tensor WeightReader(long start, long count);

/// <summary>
/// Leaves parameters in their files until a strategy is attached, like PyTorch's meta device. ZeRO stage 3 then reads only each rank's
/// shard, and a pipeline only each stage's layers; every other strategy loads them whole. Until then they take no memory and read as NaN,
/// and the model must not be moved to another device, or cast other than by <see cref="Cast"/>.
/// </summary>
public static class DeferredWeights
{
    // Bounds the memory that reading takes beside the parameters.
    private const long PieceElements = 4 << 20;

    private static readonly ConditionalWeakTable<Tensor, WeightReader> Readers = [];

    /// <summary>Frees a CPU parameter's memory, and records where its values are. All ranks must defer the same values.</summary>
    /// <param name="parameter">As <c>named_parameters</c> returns it.</param>
    /// <param name="read">Reads its values.</param>
    public static void Defer(Parameter parameter, WeightReader read)
    {
        ArgumentNullException.ThrowIfNull(parameter);
        ArgumentNullException.ThrowIfNull(read);
        using Tensor withheld = ParameterData.Withheld(parameter);
        using (no_grad()) parameter.set_(withheld);
        Readers.AddOrUpdate(parameter, read);
    }

    /// <summary>Reads all deferred parameters of a model. It does nothing if there are none.</summary>
    public static void Load(nn.Module model)
    {
        ArgumentNullException.ThrowIfNull(model);
        Materialize(model, read: true);
    }

    /// <summary>Casts a model like <c>model.to(dtype)</c>, but keeps its deferred parameters deferred.</summary>
    public static void Cast(nn.Module model, ScalarType dtype)
    {
        ArgumentNullException.ThrowIfNull(model);
        foreach (Parameter parameter in model.parameters().Where(IsDeferred)) CastOne(parameter, dtype);
        model.to(dtype);
    }

    /// <summary>Casts one parameter in place, deferred or not.</summary>
    internal static void CastOne(Parameter parameter, ScalarType dtype)
    {
        if (parameter.dtype == dtype) return;
        using DisposeScope scope = NewDisposeScope();
        Tensor cast = IsDeferred(parameter) ? full([], float.NaN, dtype).expand(parameter.shape) : parameter.detach().to(dtype);
        ParameterData.Exchange([parameter], [cast]);
    }

    /// <summary>Gives the deferred parameters uninitialized memory instead of reading them, for a caller that overwrites all.</summary>
    internal static void Allocate(nn.Module model) => Materialize(model, read: false);

    internal static bool IsDeferred(Tensor parameter) => Readers.TryGetValue(parameter, out _);

    internal static void Forget(Tensor parameter) => Readers.Remove(parameter);

    /// <summary>Fills a contiguous tensor with the elements of a parameter, deferred or not, from <paramref name="start"/> on.</summary>
    internal static void Copy(Tensor parameter, long start, Tensor target)
    {
        using DisposeScope scope = NewDisposeScope();
        Tensor flat = target.view(-1);
        if (!Readers.TryGetValue(parameter, out WeightReader? read))
        {
            flat.copy_(parameter.reshape(-1).narrow(0, start, flat.numel()));
            return;
        }

        for (long done = 0; done < flat.numel(); done += PieceElements)
        {
            long count = Math.Min(PieceElements, flat.numel() - done);
            using Tensor piece = read(start + done, count);
            flat.narrow(0, done, count).copy_(piece);
        }
    }

    private static void Materialize(nn.Module model, bool read)
    {
        using var noGradient = no_grad();
        foreach (Parameter parameter in model.parameters().Where(IsDeferred))
        {
            using Tensor values = empty(parameter.shape, parameter.dtype, parameter.device);
            if (read) Copy(parameter, 0, values);
            parameter.set_(values);
            Forget(parameter);
        }
    }
}
