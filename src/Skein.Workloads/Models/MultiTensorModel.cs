using Skein.Training.Models;

namespace Skein.Workloads;

/// <summary>
/// Makes a module with several input or output tensors a workload's model. It takes and returns packed tensors; its exported file has one
/// named input and output for each tensor. Pipeline parallelism cannot split it. Owns the module, whose parameters it names
/// <c>module.*</c>.
/// </summary>
public sealed class MultiTensorModel : nn.Module<Tensor, Tensor>, IFullPrecisionInput
{
    private readonly nn.Module module;
    private readonly Func<Tensor[], Tensor[]> run;

    /// <summary>Wraps a module.</summary>
    /// <param name="module">The module with all parameters.</param>
    /// <param name="inputs">The layout that packs the dataset's features.</param>
    /// <param name="outputs">The layout that unpacks the output in the loss; null for one output, which is not packed.</param>
    /// <param name="call">Calls the module with the inputs, and returns its outputs, both in the order of their layouts.</param>
    public MultiTensorModel(nn.Module module, TensorLayout inputs, TensorLayout? outputs, Func<Tensor[], Tensor[]> call)
        : base(nameof(MultiTensorModel))
    {
        this.module = module ?? throw new ArgumentNullException(nameof(module));
        run = call ?? throw new ArgumentNullException(nameof(call));
        Inputs = inputs ?? throw new ArgumentNullException(nameof(inputs));
        Outputs = outputs;
        if (inputs.Parts.IntersectBy(outputs?.Parts.Select(part => part.Name) ?? [], part => part.Name).FirstOrDefault() is { } both)
        {
            throw new ArgumentException($"'{both.Name}' names both an input and an output: rename one");
        }

        RegisterComponents();
    }

    internal TensorLayout Inputs { get; }

    internal TensorLayout? Outputs { get; }

    /// <inheritdoc/>
    public override Tensor forward(Tensor input)
    {
        Tensor[] tensors = Inputs.Unpack(input);
        if (module.parameters().FirstOrDefault()?.dtype is { } half and (ScalarType.BFloat16 or ScalarType.Float16))
        {
            tensors = Array.ConvertAll(tensors, values => values.is_floating_point() ? values.to(half) : values);
        }

        tensors = run(tensors);
        return Outputs?.Join(tensors) ?? (tensors is [var only]
            ? only
            : throw new ArgumentException($"the model returns {tensors.Length} tensors: declare them in a {nameof(TensorLayout)}"));
    }
}
