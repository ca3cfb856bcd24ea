using Skein.Collectives;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Parameters that layers on several stages share, as an embedding and the last layer do in language models (Press and Wolf
/// 2017). Every one of these stages has a copy; the copies stay equal because their gradients are made so. Not thread-safe.
/// </summary>
/// <remarks>The stages sum a tied parameter's gradients, and it counts only once in the norm for gradient clipping.</remarks>
internal sealed class TiedParameters(ProcessGroup group)
{
    private readonly List<(int Number, int[] Stages, Parameter Parameter, Parameter Optimized)> tied = [];

    /// <summary>
    /// True if an optimizer updates the copies as such, or others in their place: then these have the gradients, once a step is agreed on.
    /// </summary>
    public bool SumsOptimizerGradients { get; private set; }

    /// <summary>Finds this stage's copies of those that are trained now, by the names that they have in its module.</summary>
    /// <param name="parameters">Of all stages.</param>
    /// <param name="module">This stage.</param>
    /// <param name="optimized">
    /// What an optimizer updates in the place of each trained parameter of the module; null: pieces of them.
    /// </param>
    public void FindLocalCopies(IReadOnlyList<PlacedParameter> parameters, nn.Module module, IReadOnlyList<Parameter>? optimized)
    {
        Parameter[] trained = ModelParameters.Trainable(module);
        tied.Clear();
        SumsOptimizerGradients = optimized is not null;
        IEnumerable<PlacedParameter> distinct = parameters.DistinctBy(static placed => placed.Parameter, ModelParameters.Identity);
        foreach ((int number, PlacedParameter placed) in distinct.Index())
        {
            string? name = placed.Copies.Count < 2
                || !placed.IsTrained ? null : placed.Copies.FirstOrDefault(copy => copy.Stage == group.Rank).Name;
            if (name is null) continue;
            Parameter parameter = module.named_parameters().Where(entry => entry.name == name).Select(static entry => entry.parameter)
                .FirstOrDefault()
                ?? throw new InvalidOperationException(
                    $"the parameter '{placed.Name}' is tied across pipeline stages, but this stage's '{name}' has been replaced, so the "
                    + "copies cannot be kept in sync");
            Parameter holder =
                optimized?[Array.FindIndex(trained, candidate => ModelParameters.Identity.Equals(candidate, parameter))] ?? parameter;
            tied.Add((number, [.. placed.Copies.Select(static copy => copy.Stage)], parameter, holder));
        }
    }

    /// <summary>Tells whether another stage counts this parameter where each is to be counted once.</summary>
    public bool IsCountedElsewhere(Parameter parameter) =>
        tied.Any(entry => ModelParameters.Identity.Equals(entry.Parameter, parameter) && entry.Stages[0] != group.Rank);

    /// <summary>Tells whether some other stage has a copy of this parameter.</summary>
    public bool Contains(Parameter parameter) =>
        tied.Exists(entry => ModelParameters.Identity.Equals(entry.Parameter, parameter));

    /// <summary>Adds up the gradients over the stages, in the order of the layers: bitwise equal everywhere. All stages call it.</summary>
    public void SumGradients(TensorBackend backend)
    {
        using var noGradient = no_grad();
        // All go through them in the same order, so that who waits is never waited for.
        foreach ((int number, int[] stages, _, Parameter parameter) in tied)
        {
            using DisposeScope scope = NewDisposeScope();
            int tag = BoundaryExchange.Tag(BoundaryExchange.TiedGradientKind, number);
            Tensor? sum = parameter.grad?.contiguous();
            if (group.Rank == stages[0])
            {
                foreach (int stage in stages.Skip(1))
                {
                    Tensor? part = Receive(backend, parameter, stage, tag);
                    sum = sum is null || part is null ? sum ?? part : sum + part;
                }

                foreach (int stage in stages.Skip(1)) Send(backend, sum, stage, tag);
            }
            else
            {
                Send(backend, sum, stages[0], tag);
                sum = Receive(backend, parameter, stages[0], tag);
            }

            parameter.grad = sum;
        }
    }

    // Without a gradient the message is empty. A gradient is announced by one byte, and follows through the backend.
    private void Send(TensorBackend backend, Tensor? gradient, int stage, int tag)
    {
        group.Send<byte>(gradient is null ? [] : [1], stage, tag);
        if (gradient is not null) backend.Run(TensorCall.Send(gradient, stage, tag));
    }

    private Tensor? Receive(TensorBackend backend, Parameter parameter, int stage, int tag)
    {
        if (group.Recv(stackalloc byte[1], stage, tag).Count == 0) return null;
        Tensor buffer = empty(parameter.shape, parameter.dtype, parameter.device);
        backend.Run(TensorCall.Receive(buffer, stage, tag));
        return buffer;
    }
}
