using Skein.Data.Schemas;
using Skein.Training;
using Skein.Training.Checkpointing;
using Skein.Workloads.Scheduling;

namespace Skein.Workloads.Tasks;

/// <summary>
/// One kind of learning: how its data is prepared, and how its model is fitted, scored, saved and applied. Every rank makes the same calls,
/// and merges its share of the work through the group that it is given. A task is stateless. It throws <see cref="ArgumentException"/> for
/// a bad option, and <see cref="InvalidDataException"/> for a bad file.
/// </summary>
internal abstract class LearningTask
{
    public abstract TaskTraits Traits { get; }

    public string Name => Traits.Name;

    /// <summary>Returns whether a job is for this task, given that no task before it in the registry has claimed it.</summary>
    public virtual bool Claims(TaskOptions options) => options.Goal == Name;

    /// <summary>Checks the options, and reads no data.</summary>
    /// <returns>For a network, the models and defaults against which the trainer's options are checked; otherwise null.</returns>
    public abstract Workload? Check(TaskOptions options);

    /// <summary>Reads, checks and splits the data, and fits its preprocessing, without loading LibTorch.</summary>
    /// <remarks>By default, the network of <see cref="Check"/> reads its own data.</remarks>
    public virtual TaskData Prepare(TaskOptions options) => new NetworkData(this, options, Check(options)!);

    /// <summary>Returns a place for an elastic worker's data between generations; null if each of them reads all data again.</summary>
    public virtual KeptData? CreateKeptData() => null;

    /// <summary>Starts or resumes the fit of a task with a <see cref="TaskTraits.Learner"/>. A trainer fits the others.</summary>
    public virtual ILearner Fit(LearnerContext context) => throw new NotSupportedException();

    /// <summary>Times a few trial steps of its learner on this rank's rows, without calling another rank.</summary>
    /// <returns>Null if the number of ranks must not depend on timing, because it would change the model.</returns>
    public virtual FitCost? MeasureFit(TaskData data) => null;

    /// <summary>The reason why no study can compare the task's models, with the remedy; null if one can.</summary>
    public virtual string? TuningProblem => null;

    /// <summary>Returns the number of ranks that fit one model if nothing is measured, as on a single host.</summary>
    public virtual int ChooseFitWorkers(TaskData data, int workers) => workers;

    /// <summary>Fits what must follow training, such as a threshold, and returns the description to save.</summary>
    public virtual ModelDescription Calibrate(ScoreContext context) => TargetScore.Calibrate(context);

    /// <summary>Replaces <see cref="Calibrate"/> for a checkpoint's model, which must predict without having seen held-out rows.</summary>
    public virtual ModelDescription AssumeCalibration(ModelDescription description) => description;

    /// <summary>Measures a calibrated model beside a baseline. By default, it is a classifier or a regression model.</summary>
    public virtual TaskScore Score(ScoreContext context) => TargetScore.Of(context);

    /// <summary>Returns the description to save and its score, after correcting what the test score has shown to be wrong.</summary>
    public virtual (ModelDescription Description, TaskScore Score) Repair(ScoreContext context, TaskScore score) =>
        (context.Description, score);

    /// <summary>Returns the unit of a scored model's loss. Losses of different units are never compared.</summary>
    public virtual string GetLossUnit(TaskData data) => MetricUnits.InferLossUnit(data);

    /// <summary>Returns the unit of the losses that the steps of its fit record.</summary>
    public virtual string GetTrainingLossUnit(TaskData data) => GetLossUnit(data);

    /// <summary>
    /// Returns the options that one of its models fixes for retraining, such as <c>--target</c>; null if it cannot start from that model.
    /// <see cref="Prepare"/> then gets them with <see cref="TaskOptions.Initial"/>, whose weights and preprocessing it must keep.
    /// </summary>
    public virtual IReadOnlyDictionary<string, object?>? OptionsFixedBy(InitialModel initial) => null;

    /// <summary>Returns the function that turns a retrained model's input into that of its initial model, which knows fewer ids.</summary>
    public virtual Func<Tensor, Tensor> InputOf(InitialModel initial) => static features => features;

    /// <summary>Returns the folder of the pretrained model that one of its models started from, or null.</summary>
    public virtual string? BaseOf(ModelDescription description) => null;

    /// <summary>Returns whether a <c>KEY=VALUE</c> parameter of its engine is a whole number; null if it has no such parameters.</summary>
    public virtual bool? IsWholeNumber(string parameter) => null;

    /// <summary>Returns how a federation trains a schema; null if the schema and the model are another task's.</summary>
    public virtual FederatedRecipe? Federate(DataSchema schema, TaskOptions options) => null;

    /// <summary>Drafts a schema from one party's data.</summary>
    public virtual DataSchema DraftSchema(TaskOptions options, Action<Notice> notify) => throw new NotSupportedException();

    /// <summary>Returns the schema that one of its models implies; null without <see cref="TaskTraits.DraftsSchema"/>.</summary>
    public virtual DataSchema? DeriveSchema(ModelDescription description) => null;

    /// <summary>Builds the model of a description, with any parameters drawn from LibTorch's generator.</summary>
    public virtual nn.Module<Tensor, Tensor> CreateModel(ModelDescription description)
    {
        (string name, string model, _) = description.Architecture;
        Workload workload = Workload.Find(name) ?? throw new ArgumentException(
            $"its architecture '{name}' is defined by the program that trained it: load it there, with TrainedModel.Load(path, workload) "
            + "or TrainedModel.Load(path, _ => new YourModule())");
        if (workload.Language is not null) workload = workload.WithLanguage(model, Language.LanguageModel.OptionsOf(description));
        return workload.AsIn(description).CreateModel(model, seed: 0);
    }

    /// <summary>Returns the number of a model's fitted values.</summary>
    public virtual long CountValues(nn.Module model) => model.parameters().Sum(static parameter => parameter.numel());

    /// <summary>Loads a model that has a format of its own; null if its weights are to be loaded into <see cref="CreateModel"/>.</summary>
    public virtual nn.Module<Tensor, Tensor>? Load(string folder, ModelDescription description) => null;

    /// <summary>Loads one of its models with <see cref="DeferredWeights"/>; null if it has no such loader.</summary>
    public virtual nn.Module<Tensor, Tensor>? LoadDeferred(InitialModel saved) => null;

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

    /// <summary>Adds its <see cref="TaskTraits.Files"/> to a model folder that is being written.</summary>
    protected virtual void AddFiles(ModelToSave saved, string staged) { }
}

/// <summary>The arguments of <see cref="LearningTask.Write"/>.</summary>
/// <param name="Folder">The model folder.</param>
/// <param name="Description">The content of <c>model.json</c>.</param>
/// <param name="Model">The trained model; null if only its state is known.</param>
/// <param name="State">Returns its parameters and buffers.</param>
/// <param name="Obsolete">The files of an earlier model in the folder, which must not be kept.</param>
internal sealed record ModelToSave(
    string Folder, ModelDescription Description, nn.Module? Model, Func<IEnumerable<(string Name, Tensor Value)>> State, string[] Obsolete);
