using System.Runtime.CompilerServices;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Models;

/// <summary>
/// The parameters of a model, each once. TorchSharp makes a new object for the same parameter at each call of a getter, so that one that
/// layers share (<c>head.weight = embedding.weight</c>) can be in a model several times, under several names.
/// </summary>
internal static unsafe class ModelParameters
{
    /// <summary>The comparison of two objects by the parameter that they are; one that was disposed is none.</summary>
    public static IEqualityComparer<Tensor> Identity { get; } = new SameTensor();

    /// <summary>All of them, in the order of the model, under the first of their names.</summary>
    /// <exception cref="InvalidOperationException">Two that are different share memory; names them.</exception>
    public static IReadOnlyList<NamedParameter> Of(nn.Module model)
    {
        NamedParameter[] parameters =
        [
            .. model.named_parameters()
                .Select(static entry => new NamedParameter(entry.name, entry.parameter))
                .DistinctBy(static entry => entry.Parameter, Identity),
        ];
        CheckMemory(parameters);
        return parameters;
    }

    /// <summary>Those that require a gradient.</summary>
    /// <exception cref="InvalidOperationException">Two that are different share memory; names them.</exception>
    public static Parameter[] Trainable(nn.Module model) =>
        [.. Of(model).Select(static entry => entry.Parameter).Where(static parameter => parameter.requires_grad)];

    /// <summary>Checks that a model has the parameters that it had, whatever their values are now and whether they are trained.</summary>
    /// <exception cref="InvalidOperationException">It has not; names the first that is another one.</exception>
    public static void CheckSame(IReadOnlyList<NamedParameter> before, IReadOnlyList<NamedParameter> now)
    {
        for (int i = 0; i < Math.Max(now.Count, before.Count); i++)
        {
            if (i < Math.Min(now.Count, before.Count) && Identity.Equals(now[i].Parameter, before[i].Parameter)) continue;
            throw new InvalidOperationException(
                $"the model's parameter '{(i < now.Count ? now : before)[i].Name}' was added, removed or replaced after the model was "
                + "attached: change only values and requires_grad, or create a new strategy");
        }
    }

    /// <summary>Checks that all parameters are on one device.</summary>
    /// <param name="model">The model.</param>
    /// <param name="strategy">The name of the strategy that requires it.</param>
    /// <exception cref="NotSupportedException">They are not; names two parameters.</exception>
    public static void CheckOneDevice(nn.Module model, string strategy)
    {
        if (Of(model).DistinctBy(static entry => entry.Parameter.device.ToString()).ToArray() is not [var first, var second, ..]) return;
        throw new NotSupportedException(
            $"{strategy} needs all parameters of a rank on one device, but '{first.Name}' is on {first.Parameter.device} and "
            + $"'{second.Name}' is on {second.Parameter.device}: call model.to(device) first");
    }

    /// <summary>Checks that all parameters are on the CPU or on CUDA devices.</summary>
    /// <exception cref="NotSupportedException">One is not; names that parameter and its device.</exception>
    public static void CheckSupportedDevices(nn.Module model)
    {
        foreach ((string name, Parameter parameter) in model.named_parameters())
        {
            if (parameter.device_type is DeviceType.CPU or DeviceType.CUDA) continue;
            throw new NotSupportedException(
                $"the parameter '{name}' is on the device {parameter.device}, but Skein trains only on the CPU and on CUDA "
                + "devices: create the model on one of those");
        }
    }

    // A step updates a parameter once; with two over one memory it would be twice, or once and forgotten where one of them moves.
    private static void CheckMemory(NamedParameter[] parameters)
    {
        (nint End, string Name) last = default;
        IEnumerable<(nint Start, nint End, string Name)> places = parameters.Select(Place).Where(static place => place.Start != 0);
        foreach ((nint start, nint end, string name) in places.OrderBy(static place => place.Start))
        {
            if (start < last.End)
            {
                throw new InvalidOperationException(
                    $"the parameters '{last.Name}' and '{name}' are distinct but share memory, so each step would update it twice: tie "
                    + "them as one parameter, as in second.weight = first.weight");
            }

            last = (end, name);
        }
    }

    // Between the elements of one that is not contiguous another may lie; then its first element stands for it.
    private static (nint Start, nint End, string Name) Place(NamedParameter entry)
    {
        Parameter parameter = entry.Parameter;
        nint storage = BorrowedTensor.StorageAddress(parameter);
        if (storage == 0 || parameter.numel() == 0) return default;
        nint start = storage + (nint)(parameter.storage_offset() * parameter.ElementSize);
        return (start, start + (nint)(parameter.ElementSize * (parameter.is_contiguous() ? parameter.numel() : 1)), entry.Name);
    }

    private sealed class SameTensor : IEqualityComparer<Tensor>
    {
        public bool Equals(Tensor? x, Tensor? y) => x is null || y is null ? ReferenceEquals(x, y) : Implementation(x) == Implementation(y);

        public int GetHashCode(Tensor obj) => Implementation(obj).GetHashCode();

        // A handle is the address of a smart pointer, whose only member is the address of the tensor.
        private static nint Implementation(Tensor tensor) => tensor.IsInvalid ? 0 : Unsafe.Read<nint>((void*)tensor.Handle);
    }
}
