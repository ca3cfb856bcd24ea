using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Replication;

/// <summary>A model's trained parameters as one vector of float32 on the host, in the order of the model. Not thread-safe.</summary>
internal sealed class FlatParameters
{
    private readonly Parameter[] parameters;
    private readonly Func<Parameter, Parameter> optimized;
    private readonly List<(string, int, long[])> places = [];

    /// <param name="model">Whose they are.</param>
    /// <param name="optimized">What an optimizer updates in the place of each, which is read and written.</param>
    public FlatParameters(nn.Module model, Func<Parameter, Parameter> optimized)
    {
        this.optimized = optimized;
        NamedParameter[] trained = [.. ModelParameters.Of(model).Where(static entry => entry.Parameter.requires_grad)];
        parameters = [.. trained.Select(static entry => entry.Parameter)];
        foreach ((string name, Parameter parameter) in trained)
        {
            places.Add((name, Length, parameter.shape));
            Length = checked(Length + (int)parameter.numel());
        }
    }

    /// <summary>The place of each parameter in a vector.</summary>
    public IReadOnlyList<(string Name, int Offset, long[] Shape)> Places => places;

    public int Length { get; }

    /// <summary>Tells whether it is still these parameters that are trained.</summary>
    public bool AreThoseOf(nn.Module model) => ModelParameters.Trainable(model).SequenceEqual(parameters, ModelParameters.Identity);

    /// <summary>
    /// A vector that neither moves nor is collected while it is referenced, as <see cref="Read"/> and <see cref="Write"/> need.
    /// </summary>
    public float[] NewVector() => GC.AllocateArray<float>(Length, pinned: true);

    /// <summary>Copies the parameters into <paramref name="vector"/>.</summary>
    public void Read(float[] vector) => Visit(vector, static (view, parameter) => HostStaging.Download(parameter, view));

    /// <summary>Copies <paramref name="vector"/> into the parameters.</summary>
    public void Write(float[] vector) => Visit(vector, static (view, parameter) => HostStaging.Upload(view, parameter));

    /// <summary>Adds <paramref name="vector"/> to the parameters.</summary>
    public void Add(float[] vector) =>
        Visit(vector, static (view, parameter) => parameter.add_(HostStaging.ToDevice(view, parameter.device)));

    private unsafe void Visit(float[] vector, Action<Tensor, Parameter> action)
    {
        ArgumentOutOfRangeException.ThrowIfNotEqual(vector.Length, Length);
        using DisposeScope scope = NewDisposeScope();
        using var noGradient = no_grad();
        fixed (float* address = vector)
        {
            using Tensor flat = BorrowedTensor.Create((nint)address, vector.Length, ScalarType.Float32);
            long offset = 0;
            foreach (Parameter parameter in parameters)
            {
                action(flat.narrow(0, offset, parameter.numel()).view(parameter.shape), optimized(parameter));
                offset += parameter.numel();
            }
        }
    }
}
