using Skein.Data.Prediction;
using Skein.Data.Schemas;
using Skein.Training;
using Skein.Training.Checkpointing;
using static TorchSharp.torch;

namespace Skein.Workloads.Tasks;

/// <summary>
/// One kind of learning from a user's data: how it is read and trained, how its model is stored, run and exported, and how it is federated.
/// A task is stateless. It throws <see cref="ArgumentException"/> for a bad option, and <see cref="InvalidDataException"/> for a bad file.
/// This base class is the task of a workload's model whose input Skein does not read from files.
/// </summary>
internal class LearningTask
{
    /// <summary>The name of its workloads, and of the architecture in <c>model.json</c>.</summary>
    public virtual string Name => "";

    /// <summary>Says what the task learns, as the reason for refusing an option.</summary>
    public virtual string Summary => "";

    /// <summary>The values of <c>--task</c> that it accepts.</summary>
    public virtual IReadOnlyList<string> Goals => [ModelTasks.Classification, ModelTasks.Regression];

    /// <summary>The options about data that it accepts. A job that has any other task's option is refused.</summary>
    public virtual IReadOnlyList<string> Options => [];

    /// <summary>The <c>kind</c> of its models' preprocessing. Several tasks may share one.</summary>
    public virtual string PreprocessingKind => "standardize";

    /// <summary>The input that its exported ONNX files take.</summary>
    public virtual ExportedInput ExportedInput => ExportedInput.Tensor;

    /// <summary>Whether it implements <see cref="CreatePredictor"/>.</summary>
    public virtual bool PredictsFiles => false;

    /// <summary>The entries that it may write into a model folder beside the weights and the description.</summary>
    public virtual IReadOnlyList<string> Files => [];

    /// <summary>Returns whether a job is for this task, given that no task before it in the registry has claimed it.</summary>
    public virtual bool Claims(TaskOptions options) => false;

    /// <summary>Checks the options, and returns a workload that reads, splits and preprocesses the data when it is first needed.</summary>
    public virtual Workload Create(TaskOptions options) => throw new NotSupportedException();

    /// <summary>
    /// Returns the options that one of its models fixes for retraining, such as <c>--target</c>; null if it cannot start from that model.
    /// <see cref="Create"/> then gets them with <see cref="TaskOptions.Initial"/>, whose weights and preprocessing it must keep.
    /// </summary>
    public virtual IReadOnlyDictionary<string, object?>? OptionsFixedBy(InitialModel initial) => null;

    /// <summary>Returns the function that turns a retrained model's input into that of its initial model, which knows fewer ids.</summary>
    public virtual Func<Tensor, Tensor> InputOf(InitialModel initial) => static features => features;

    /// <summary>Returns how a federation trains a schema; null if the schema and the model are another task's.</summary>
    /// <param name="schema">The partners' data.</param>
    /// <param name="model">The name of a model, or null for the default.</param>
    /// <param name="pretrained">The folder of a pretrained model, or null.</param>
    public virtual FederatedRecipe? Federate(DataSchema schema, string? model, string? pretrained) => null;

    /// <summary>Builds the network of a description, with parameters drawn from LibTorch's generator.</summary>
    public virtual nn.Module<Tensor, Tensor> CreateModel(ModelDescription description)
    {
        (string name, string model, _) = description.Architecture;
        Workload workload = Workload.Find(name) ?? throw new ArgumentException(
            $"its architecture '{name}' is defined by the program that trained it: load it there, with TrainedModel.Load(path, workload) "
            + "or TrainedModel.Load(path, _ => new YourModule())");
        if (workload.Language is not null) workload = workload.WithLanguage(model, Language.LanguageModel.OptionsOf(description));
        return workload.AsIn(description).CreateModel(model, seed: 0);
    }

    /// <summary>Loads a model that has a format of its own; null if its weights are to be loaded into <see cref="CreateModel"/>.</summary>
    public virtual nn.Module<Tensor, Tensor>? Load(string folder, ModelDescription description) => null;

    /// <summary>Writes a model folder.</summary>
    public virtual void Write(ModelToSave saved)
    {
        IEnumerable<(string, Tensor)> state = saved.Model is null ? saved.State() : Lora.MergedState(saved.Model, saved.State());
        ModelFiles.Write(saved.Folder, saved.Description.ToFields(), state, saved.Model, staged => AddFiles(saved, staged), saved.Obsolete);
    }

    /// <summary>Returns how often <see cref="Write"/> reads the state. The other ranks of a sharded model must do so as often.</summary>
    public virtual int CountStatePasses(ModelDescription description, nn.Module model) => 1;

    /// <summary>Returns a predictor for data files, which owns <paramref name="module"/>.</summary>
    public virtual Predictor CreatePredictor(string folder, ModelDescription description, nn.Module<Tensor, Tensor> module) =>
        throw new NotSupportedException();

    /// <summary>Adds its <see cref="Files"/> to a model folder that is being written.</summary>
    protected virtual void AddFiles(ModelToSave saved, string staged) { }
}

/// <summary>The raw inputs that an exported file can take. <c>Skein.Export</c> has one format for each.</summary>
internal enum ExportedInput { None, Tensor, Table, Image, Text, Tokens }

/// <summary>The arguments of <see cref="LearningTask.Write"/>.</summary>
/// <param name="Folder">The model folder.</param>
/// <param name="Description">The content of <c>model.json</c>.</param>
/// <param name="Model">The trained model; null if only its state is known.</param>
/// <param name="State">Returns its parameters and buffers.</param>
/// <param name="Obsolete">The files of an earlier model in the folder, which must not be kept.</param>
internal sealed record ModelToSave(
    string Folder, ModelDescription Description, nn.Module? Model, Func<IEnumerable<(string Name, Tensor Value)>> State, string[] Obsolete);
