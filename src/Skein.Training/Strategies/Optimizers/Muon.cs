using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;
using TorchState = TorchSharp.Modules.OptimizerState;

namespace Skein.Training.Optimizers;

/// <summary>
/// The Muon optimizer (Jordan et al. 2024, "Muon: an optimizer for hidden layers in neural networks"). It orthogonalizes the momentum of
/// each hidden weight matrix, like <c>torch.optim.Muon</c>, and trains embeddings, the head and vectors with AdamW. A convolution counts
/// as a matrix with one row for each filter, and the head is the last layer that the model registers.
/// </summary>
/// <remarks>
/// Under data parallelism and ZeRO, each rank orthogonalizes a part of the matrices. Tensor parallelism, parameter servers and backup
/// workers refuse this optimizer. All parameters form one group with AdamW's options, because TorchSharp's <c>OneCycleLR</c> never anneals
/// a second one. The <c>state_dict</c> holds those options, but not the matrices' own settings. Not thread-safe.
/// <para>
/// It also orthogonalizes LoRA adapters. The defaults equal <c>torch.optim.Muon</c> with <c>adjust_lr_fn="match_rms_adamw"</c> and no
/// weight decay. <c>skein train</c> uses a momentum of 0.9 and a <c>Beta2</c> of 0.95 instead.
/// </para>
/// </remarks>
public sealed class Muon : OptimizerHelper, optim.IBetas
{
    private readonly MuonOptions options;
    private readonly DistributedAdam adam;
    private readonly HashSet<Tensor> hiddenMatrices = new(ModelParameters.Identity);

    /// <summary>Creates an optimizer for all parameters of a model that no strategy has sharded yet.</summary>
    /// <param name="model">The model to train.</param>
    /// <param name="learningRate">The learning rate, at least 0. Try one to three times AdamW's.</param>
    /// <exception cref="ArgumentException">The rate is out of range.</exception>
    public Muon(nn.Module model, double learningRate) : this(model, learningRate, options: null) { }

    /// <summary>Creates an optimizer for the parameters, master weights or shards of a rank, as in a trainer's factory.</summary>
    /// <param name="parameters">The tensors that this rank updates.</param>
    /// <param name="learningRate">The learning rate, at least 0. Try one to three times AdamW's.</param>
    /// <exception cref="ArgumentException">The rate is out of range.</exception>
    public Muon(OptimizedParameters parameters, double learningRate) : this(parameters, learningRate, options: null) { }

    /// <summary>Creates an optimizer with your own choice of matrices, from a model or <see cref="OptimizedParameters.ByName"/>.</summary>
    /// <param name="matrices">The weights to orthogonalize, with two or more dimensions.</param>
    /// <param name="others">The parameters for AdamW.</param>
    /// <param name="learningRate">The learning rate, at least 0. Try one to three times AdamW's.</param>
    /// <exception cref="ArgumentException">The rate is out of range, or a parameter is in both lists.</exception>
    public Muon(IEnumerable<Parameter> matrices, IEnumerable<Parameter> others, double learningRate)
        : this(matrices, others, learningRate, options: null) { }

    internal Muon(nn.Module model, double learningRate, MuonOptions? options) : this(Classify(model), learningRate, options) { }

    internal Muon(OptimizedParameters parameters, double learningRate, MuonOptions? options)
        : this(Classify(parameters), learningRate, options) { }

    internal Muon(IEnumerable<Parameter> matrices, IEnumerable<Parameter> others, double learningRate, MuonOptions? options)
    {
        ArgumentNullException.ThrowIfNull(matrices);
        ArgumentNullException.ThrowIfNull(others);
        if (!double.IsFinite(learningRate) || learningRate < 0)
        {
            throw new ArgumentOutOfRangeException(nameof(learningRate), learningRate, "the learning rate must be finite and at least 0");
        }

        this.options = options ??= new MuonOptions();
        options.Validate();
        Parameter[] orthogonalized = [.. matrices.Distinct<Parameter>(ModelParameters.Identity)];
        Parameter[] adaptive = [.. others.Distinct<Parameter>(ModelParameters.Identity)];
        if (orthogonalized.Intersect<Parameter>(adaptive, ModelParameters.Identity).FirstOrDefault() is { } twice)
        {
            throw new ArgumentException(
                $"a parameter of shape [{string.Join(", ", twice.shape)}] is among the matrices too: list it only once", nameof(others));
        }

        adam = new DistributedAdam([], learningRate, options.Beta1, options.Beta2, weightDecay: options.WeightDecay);
        _parameter_groups = [];
        MarkMatrices(orthogonalized);
        add_param_group(new AdamW.ParamGroup { Parameters = [.. orthogonalized, .. adaptive] });
    }

    private Muon(ILookup<bool, Parameter> isMatrix, double learningRate, MuonOptions? options)
        : this(isMatrix[true], isMatrix[false], learningRate, options)
    {
    }

    (double, double) optim.IBetas.Betas { get => adam.Betas; set => adam.Betas = value; }

    // Strategies change this optimizer's groups, so the inner AdamW gets them again for each use.
    private IList<ParamGroup> AdamGroups => (IList<ParamGroup>)adam.ParamGroups;

    /// <summary>Adds an <see cref="AdamW.ParamGroup"/>, whose parameters are trained with AdamW.</summary>
    /// <exception cref="ArgumentException">The group has another type.</exception>
    public override void add_param_group(ParamGroup param_group)
    {
        if (param_group is not AdamW.ParamGroup) throw new ArgumentException("Muon takes only an AdamW.ParamGroup", nameof(param_group));
        param_group.Parameters = [.. param_group.Parameters];
        param_group.Options ??= new AdamW.Options();
        AdamGroups.Clear();
        adam.add_param_group(ExcludeMatrices(param_group));
        foreach ((Parameter weight, TorchState state) in adam.parameters().Zip(adam.state_dict().State)) _state[weight.Handle] = state;
        foreach (Parameter matrix in param_group.Parameters.Where(IsMatrix)) _state[matrix.Handle] = new MomentumState(matrix);
        _parameter_groups.Add(param_group);
    }

    /// <inheritdoc/>
    public override Tensor step(Func<Tensor>? closure = null)
    {
        Tensor? loss;
        using (enable_grad()) loss = closure?.Invoke();
        StepWith(orthogonalizer: null, beforeUpdate: null);
        ParameterData.MarkUpdated(this);
        return loss!;
    }

    /// <summary>Groups a rank's tensors by whether they belong to a hidden matrix.</summary>
    internal static ILookup<bool, Parameter> Classify(OptimizedParameters parameters)
    {
        ArgumentNullException.ThrowIfNull(parameters);
        IReadOnlySet<string> hidden = parameters.FindHiddenMatrices();
        return parameters.ByName().ToLookup(entry => hidden.Contains(entry.Name), static entry => entry.Parameter);
    }

    /// <summary>Returns whether a parameter is orthogonalized.</summary>
    internal bool IsMatrix(Parameter parameter) => hiddenMatrices.Contains(parameter);

    /// <summary>Declares parameters or shards to be matrices, before a group with them is added.</summary>
    internal void MarkMatrices(IEnumerable<Parameter> matrices) => hiddenMatrices.UnionWith(matrices);

    /// <summary>
    /// Runs an optimizer step. Communication comes before the first change, so a lost rank leaves the last step's state intact.
    /// </summary>
    /// <param name="orthogonalizer">Distributes the orthogonalization over the ranks; null to do it all on this rank.</param>
    /// <param name="beforeUpdate">Called just before the first change.</param>
    /// <param name="trainsInBFloat16">Whether the model's passes multiply in bfloat16.</param>
    internal void StepWith(IOrthogonalizer? orthogonalizer, Action? beforeUpdate, bool trainsInBFloat16 = false)
    {
        using DisposeScope scope = NewDisposeScope();
        using var noGradient = no_grad();
        MatrixUpdate[] updates = [.. _parameter_groups.SelectMany(ListUpdates)];
        var kernels = new MuonKernels(options, trainsInBFloat16);
        orthogonalizer?.Run(updates, kernels);
        beforeUpdate?.Invoke();
        kernels.Apply(updates);
        AdamGroups.Clear();
        foreach (ParamGroup group in _parameter_groups) AdamGroups.Add(ExcludeMatrices(group));
        adam.step();
    }

    /// <inheritdoc/>
    protected override void Dispose(bool disposing)
    {
        base.Dispose(disposing);
        if (!disposing) return;
        adam.Dispose();
        foreach (MomentumState state in _state.Values.OfType<MomentumState>()) state.Dispose();
    }

    private static ILookup<bool, Parameter> Classify(nn.Module model)
    {
        ArgumentNullException.ThrowIfNull(model);
        IReadOnlySet<string> hidden = HiddenMatrices.FindNames(model);
        return ModelParameters.Of(model).ToLookup(entry => hidden.Contains(entry.Name), static entry => entry.Parameter);
    }

    private IEnumerable<MatrixUpdate> ListUpdates(ParamGroup group) => group.Parameters
        .Where(parameter => IsMatrix(parameter) && parameter.grad is not null && parameter.numel() > 0)
        .Select(matrix => new MatrixUpdate(matrix, (MomentumState)_state[matrix.Handle], (AdamW.Options)group.Options, options));

    private AdamW.ParamGroup ExcludeMatrices(ParamGroup group) =>
        new([.. group.Parameters.Where(parameter => !IsMatrix(parameter))], (AdamW.Options)group.Options);
}
