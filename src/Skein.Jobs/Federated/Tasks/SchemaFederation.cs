using System.Text;
using Skein.Data;
using Skein.Data.Images;
using Skein.Data.Migrations;
using Skein.Data.Prediction;
using Skein.Data.Preprocessing;
using Skein.Data.Schemas;
using Skein.Federated;
using Skein.Federated.Devices.Scoring;
using Skein.Federated.Devices.Statistics;
using Skein.Federated.Privacy;
using Skein.Federated.Simulation;
using Skein.Jobs.Federated.Data;
using Skein.Jobs.Federated.Results;
using Skein.Jobs.Federated.ScoreOnly;
using Skein.Jobs.Federated.Scoring;
using Skein.Jobs.Federated.Sites;
using Skein.Workloads.Trained;

namespace Skein.Jobs.Federated.Tasks;

/// <summary>A model of the partners' own data, which an agreed schema describes. A registered task supplies its recipe.</summary>
internal sealed class SchemaFederation : FederatedTask
{
    private const string SchemaSource = "the coordinator's schema";

    private readonly LearningTask task;
    private readonly FederatedRecipe recipe;
    private readonly bool findsEmptyCells;
    private SiteSettings? sites;
    private ModelDescription? inherited;
    private Func<Tensor, Tensor, Tensor>? loss;

    private SchemaFederation(string json, string source, TaskOptions options, SiteSettings? sites, bool findsEmptyCells = false)
    {
        this.findsEmptyCells = findsEmptyCells;
        (this.sites, Options) = (sites, sites?.ApplyTo(options) ?? options);
        Schema = Usage.OfData(() => DataSchema.Parse(json, source));
        DataSchema read = SharedProportions.Apply(SharedPixelRange.Apply(Schema, sites), sites);
        Options = Options with { ImageProgress = static line => Messages.Inform(line) };
        (task, recipe) = PretrainedChoice.Opening(() => TaskRegistry.All
            .Select(one => (one, Recipe: one.Federate(read, Options)!)).First(static offer => offer.Recipe is not null));
        Plan = recipe.PoolsStatistics ? ColumnPooling.PlanOf(Schema) with { FindsEmptyCells = findsEmptyCells } : null;
        CountsGroups = Rules.CountsGroupsEverywhere;
        if (Plan is not null && !Rules.PoolsHistograms) Plan = Plan with { Histograms = [] };
    }

    public DataSchema Schema { get; }

    /// <summary>The options that all parties share.</summary>
    public TaskOptions Options { get; }

    /// <summary>The rules that the federation began with.</summary>
    public DataRuleSet Rules => sites is null ? DataRuleSet.OfUnmarkedFederation : Options.Rules;

    /// <summary>The fewest groups behind a value that the federation shares; 1 if it does not count groups.</summary>
    public int MinimumGroups => CountsGroups ? Schema.MinimumCount : 1;

    public override PrivacyScope? Privacy => sites?.Privacy;

    /// <inheritdoc cref="FederatedJob.Refit"/>
    public bool Refits => sites is { Refit: true };

    public bool HasInitialModel => sites?.Initial is not null;

    public override string Name => task.Name;

    public override string Model => recipe.Model;

    public override StatisticsPlan? Plan { get; }

    public override string DefaultOptimizer => Defaults.Optimizer;

    public override string? PreferredStrategy => Privacy is null ? recipe.Strategy : null;

    public override string? SmallModel => recipe.SmallModel;

    /// <summary>The loss, which is final after <see cref="Adopt"/>.</summary>
    public override Func<Tensor, Tensor, Tensor> Loss => loss ?? recipe.Loss;

    public override Func<Tensor, Tensor, Tensor>? ValidationLoss =>
        Classifies && sites is { ChoosesByBrierScore: true } ? BrierScore.Compute : null;

    /// <summary>Whether every party loads the model from a folder of its own.</summary>
    public bool IsPretrained => recipe.Tokenizer is not null;

    public override FederatedCalibration? Calibration => recipe.Calibration;

    /// <inheritdoc cref="FederatedRecipe.Score"/>
    public FederatedScore? OwnScore => recipe.Score;

    /// <summary>Whether each sample has one class.</summary>
    public bool Classifies => OwnScore is null && Schema.ToTarget().IsClassification;

    /// <inheritdoc cref="FederatedRecipe.ListImages"/>
    public Func<string, ImageTask, List<Notice>, PartyListing>? ListImages => recipe.ListImages;

    public override bool PoolsScore => Calibration is null;

    public override bool ScoresCompactly =>
        recipe is { Score: null, Calibration: null, Learner: null } && Schema.ToTarget().Width <= CompactQuery.MaxBins;

    public override bool ChoosesRound => PoolsScore && !recipe.KeepsLastRound;

    public override IFederatedLearner? Learner => sites?.Initial is { } packed ? recipe.Learner?.StartFrom(packed) : recipe.Learner;

    /// <summary>The images that the model takes, which are in color for a pretrained one; null for a table.</summary>
    public ImageShape? Images => Schema.Image is null ? null : InitialSchema.FindImageShape(recipe.Describe(null));

    public override bool SuitsEdgeDevices => !IsPretrained && OwnScore is null && !MapsBytes;

    /// <inheritdoc cref="SiteSettings.NeverEmpty"/>
    public IReadOnlyList<string>? NeverEmpty => sites?.NeverEmpty;

    protected override PublishedTask Published =>
        new(null, IsPretrained ? Agree(null).Architecture.Model : Model, EmptyCells.Omit(Schema).ToJson())
        {
            Tokenizer = recipe.Tokenizer,
            Sites = sites,
        };

    // The schema from which the features follow.
    private DataSchema Completed => findsEmptyCells ? EmptyCells.Complete(Schema, isPrivate: Privacy is not null) : Schema;

    /// <summary>Whether a simulation may act on a leak that it finds. A site has that in its own history.</summary>
    public bool ActsOnLeaks { get; private init; }

    private bool FloorsAtZero { get; init; }

    private bool WithholdsCategories { get; init; }

    // An edge device would train on its pixels as they are.
    private bool MapsBytes => SharedPixelRange.Apply(Schema, sites).Image?.Range is { IncludesBytes: true };

    private Hyperparameters Defaults => (Privacy is null ? null : recipe.PrivateDefaults) ?? recipe.Defaults;

    /// <summary>Returns the task of a job that has a schema.</summary>
    /// <exception cref="UsageException">The schema is invalid, an option does not suit it, or the model is unknown.</exception>
    public static SchemaFederation Of(FederatedJob job)
    {
        DataSchema schema = Usage.Of(() => job.Schema!.With(job.Positive, job.GroupColumn, job.TimeColumn));
        schema = InitialSchema.AdoptGeometry(schema, job.Spec.InitFrom);
        Usage.Of(() => schema.ToTarget().DecidingAt(job.Threshold));
        var options = new TaskOptions
        {
            Model = job.Model,
            Pretrained = PretrainedChoice.PathOf(job.Model),
            FalseAlarmRate = job.FalseAlarmRate,
            AllowNegative = job.Spec.AllowNegative,
            DataRules = job.Spec.DataRules,
            // The values of each kind of model have names of their own.
            Resolved = job.Resolved.Open(ResolvedJob.ModelName, "federation"),
        };
        SiteSettings sites = SiteSettings.Of(job) with { NeverEmpty = EmptyCells.ListNeverEmpty(schema) };
        if (schema.Image is not null && options.Rules.TrainsFederatedImagesLikePooled) sites = sites.WithImageDefaults(options.Resolved);
        sites = SharedPixelRange.Choose(sites, job, options.Resolved);
        sites = SharedProportions.Choose(sites, job, options);
        bool findsEmptyCells = schema.Image is null && Usage.Of(() => options.Resolved.Choose("empty-cells", true));
        bool floorsAtZero = schema.Target.Minimum >= 0 && options.ChooseFloor();
        bool withholdsCategories = job.Spec.InitFrom is not null && Usage.Of(() => options.Resolved.Choose("withholds-categories", true));
        bool actsOnLeaks = job is SimulationJob { Refit: true } && Usage.Of(() => options.Resolved.Choose("extended-refit", true));
        var task = new SchemaFederation(schema.ToJson(), "the schema", options, sites, findsEmptyCells)
        {
            FloorsAtZero = floorsAtZero,
            WithholdsCategories = withholdsCategories,
            ActsOnLeaks = actsOnLeaks,
        };
        task.CheckWeights(job);
        if (task.Learner is null) return task;

        // The defaults are published as options, so that a stored training keeps them.
        sites = sites with { Trees = job.Trees ?? task.recipe.DefaultTrees };
        IReadOnlyList<string> defaults = task.recipe.DefaultTreeOptions;
        if (defaults is not []) sites = sites with { TreeOptions = [.. defaults, .. job.TreeOptions ?? []] };
        return new(schema.ToJson(), "the schema", options with { Resolved = ResolvedGroup.CreateEmpty() }, sites, findsEmptyCells)
        {
            FloorsAtZero = floorsAtZero,
            WithholdsCategories = withholdsCategories,
            ActsOnLeaks = actsOnLeaks,
        };
    }

    /// <summary>Returns the task of a coordinator, whose model is never a path on this device.</summary>
    /// <param name="json">The coordinator's schema.</param>
    /// <param name="model">The coordinator's model.</param>
    /// <param name="sites">The coordinator's options.</param>
    /// <param name="own">The device's <c>--model</c>, which may be its copy of the pretrained weights.</param>
    /// <exception cref="UsageException">Those weights have another architecture.</exception>
    public static SchemaFederation Of(string json, string? model, SiteSettings? sites, string? own)
    {
        var task = new SchemaFederation(json, SchemaSource, new() { Model = model }, sites);
        if (!task.recipe.LacksWeights || PretrainedChoice.PathOf(own) is not { } weights) return task;
        task = new(json, SchemaSource, new() { Model = own, Pretrained = weights }, sites);
        return task.Model == model
            ? task
            : throw new UsageException($"{weights} is a {task.Model}, but the coordinator trains a {model}: use a copy of its weights");
    }

    /// <summary>Returns the task of a coordinator that fine-tunes a pretrained model.</summary>
    /// <param name="json">The coordinator's schema.</param>
    /// <param name="tokenizer">The checksum of the coordinator's tokenizer.</param>
    /// <param name="model">The device's <c>--model</c>.</param>
    /// <param name="sites">The coordinator's options.</param>
    /// <exception cref="UsageException">The device has no copy of that model.</exception>
    public static SchemaFederation OfPretrained(string json, string tokenizer, string? model, SiteSettings? sites)
    {
        string folder = PretrainedChoice.PathOf(model)
            ?? throw new UsageException("the coordinator fine-tunes a pretrained model: pass your copy of its folder as --model FOLDER");
        var task = new SchemaFederation(json, SchemaSource, new() { Model = model, Pretrained = folder }, sites);
        return task.recipe.Tokenizer == tokenizer
            ? task
            : throw new UsageException($"the tokenizer of {folder} differs from the coordinator's: use a copy of the same model folder");
    }

    /// <summary>Converts a model's description to the text that devices receive.</summary>
    public static string TextOf(ModelDescription description) => Encoding.UTF8.GetString(description.ToJson());

    /// <summary>Reads and checks labeled data.</summary>
    /// <exception cref="UsageException">A column is missing, a label is unknown, or a row is bad; names the file.</exception>
    public PartySamples Read(PartyFile file) =>
        Usage.OfData(() => recipe.Read(file with { FitsWhiteLevel = sites is { FitsWhiteLevel: true } }));

    public override Task<SimulationData> LoadAsync(SimulationJob job, ClientSplit split, CancellationToken cancellationToken) =>
        Task.FromResult<SimulationData>(OwnSimulationData.Read(job, this, split));

    public override Task<DeviceData> LoadAsync(DeviceJob job, OwnFiles? files, CancellationToken cancellationToken) =>
        DeviceData.LoadAsync(job, this, files!, cancellationToken);

    public override Task<DeviceResult> JoinAsync(DeviceJob job, OwnFiles? files, RunClaim claim, CancellationToken cancellationToken) =>
        sites?.Scored is null
            ? base.JoinAsync(job, files, claim, cancellationToken)
            : new ScoreSite(job, this, claim).RunAsync(files!, cancellationToken);

    public override string? FindGroupColumn(DeviceJob job)
    {
        string? column = job.GroupColumn ?? Options.GroupColumn;
        if (column is not null || Schema.Image is null) return column;
        SiteHistory history = Usage.OfData(() => SiteHistory.Read(job.Options.StateDirectory));
        DataRuleSet rules = history.FindRules(job.Options.Run ?? 0);
        return new SiteSources(this, OwnFiles.Find(job.Data!, job.TestData), job.TableOptions, rules).FindUnit();
    }

    public override string? RecognizeGroup(DeviceJob job, OwnFiles? files) => FoundGroup.Choose(job, this, files!);

    public override FederatedTask ForDevice(DeviceJob job)
    {
        if (job.Data is null) throw new UsageException("the coordinator trains on its sites' own data: pass --data");
        if (Schema.Image is not null) (job with { GroupColumn = null }).RefuseColumnOptions();
        if (Options.Pretrained is null && sites?.Scored is null && job.Model is not null && job.Model != Model)
        {
            throw new UsageException($"the coordinator trains the model {Model}: omit --model");
        }

        if (recipe is { LacksWeights: true, HasFrozenStatistics: true } && sites?.Scored is null)
        {
            throw new UsageException($"the coordinator fine-tunes a {Model}: pass your copy of its pretrained weights as --model FILE");
        }

        if (job.Compare && recipe.LacksWeights && sites?.Scored is null)
        {
            throw new UsageException($"--compare fine-tunes a {Model} here too: pass your copy of its pretrained weights as --model FILE");
        }

        // A device that demands noise does not take the coordinator's word that there is none.
        bool demandsNoise = job.Options.Policy is not { Scope: null, MinimumNoiseMultiplier: null, MaximumEpsilon: null };
        if (demandsNoise && sites is not null) sites = sites with { FitsWhiteLevel = false };

        if (job.GroupColumn is null) job.CheckSplit("--group-column", Options.GroupColumn);
        if (job.TimeColumn is null) job.CheckSplit("--time-column", Options.TimeColumn);
        job.CheckSchema(Schema);
        return this;
    }

    public override void StartFrom(InitialModel initial)
    {
        if (!Schema.HasTarget)
        {
            throw new UsageException("a federated anomaly detector cannot start from a model: remove --init-from, or pass --rounds 0");
        }

        InitialSchema.Check(initial, Schema);
        InitialSchema.CheckImages(initial, Images);
        SharedPixelRange.NoteOverride(Schema, sites);
        if (Plan is not null) inherited = InitialSchema.Inherit(initial, Model);
        if (inherited is not null) EmptyCells.CheckInitial(Schema, inherited);
        ModelArchitecture architecture = initial.Description.Architecture;
        if (Schema.HasBoxes && architecture.Model == Model) sites = sites! with { Architecture = architecture };
        if (Schema.Image is not null && Rules.TrainsFederatedImagesLikePooled)
        {
            sites = sites! with { Pixels = PixelScaling.FindDifferent(initial.Description, recipe.Describe(null)) };
        }

        using TrainedModel trained = Usage.OfData(() => TrainedModel.Load(initial.Folder));
        sites = sites! with { Initial = Usage.Of(() => recipe.Learner?.Pack(trained.Module)) ?? ParameterChecksum.Of(trained.Module) };
    }

    /// <summary>Publishes that the sites only score the packed model with this hash.</summary>
    public void ScoreOnly(string hash)
    {
        SharedPixelRange.NoteOverride(Schema, sites);
        sites = sites! with { Scored = hash };
    }

    public override SiteScoring CreateScoring(ModelDescription? agreed) =>
        OwnScore is { } sums && Calibration is null ? new TaskScoring(this, sums, agreed!) : new PooledScoring(this, agreed!);

    public override CompactScoring? CreateCompactScoring(ModelDescription agreed) => ScoresCompactly ? new(this, agreed) : null;

    public override async Task<DeviceResult> JudgeAsync(DeviceResult result, DeviceJob job, DeviceData data, CancellationToken stopping)
    {
        ModelDescription final = data.Description;

        // After a finished training, today's held-out rows may have been fitted.
        if (Schema.HasTarget && !job.WasFinished)
        {
            ModelChecks.Report([.. CreateScoring(final).CheckModel(data.Model, data.Rows)], final, job.DrownsModel);
            if (data.Test is not null && !job.Compare) return result.With(Score(final, data.Model, data.Rows));
        }

        if (!job.Compare) return result;
        return result.With(await SiteComparison.RunAsync(this, final, data.Model, data.Rows, Options with { Seed = job.Seed }, stopping));
    }

    /// <summary>Scores a model on rows of this process, as <c>skein train</c> would.</summary>
    public TaskScore Score(ModelDescription description, nn.Module<Tensor, Tensor> model, SiteRows rows) =>
        task.Score(ContextOf(description, model, rows));

    /// <summary>Presents a site's rows, which must include test rows, as the data of a job on one machine.</summary>
    public ScoreContext ContextOf(ModelDescription description, nn.Module<Tensor, Tensor> model, SiteRows rows, TaskOptions? options = null)
    {
        var splits = new TrainingData(rows.Train, rows.Test!)
        {
            Validation = (rows.Validation ?? (Schema.HasTarget ? null : rows.Test)) is { } heldOut ? new(heldOut) : null,
            Target = Schema.HasTarget ? description.ReadTarget() : null,
        };
        var data = new DescribedData(task, options ?? new(), description, _ => splits)
        {
            Splits = splits,
            Loss = recipe.Learner is null ? null : Loss,
        };
        return new(data, description, model, ReadingGroup.Alone) { Blocks = rows.TestBlocks, Seen = rows.SeenTests };
    }

    /// <summary>Returns a description with no calibration, and no threshold but the user's.</summary>
    public ModelDescription Uncalibrated(ModelDescription description) => Schema.HasTarget
        ? description.WithTarget(description.ReadTarget() with { Threshold = Options.Threshold, Calibration = null })
        : description;

    /// <summary>Returns the model that a site would train alone, where no noise calls for a small one.</summary>
    public ModelDescription DescribeAlone(ModelDescription agreed) =>
        Privacy is not null && agreed.Architecture.Model == SmallModel ? recipe.DescribeAlone!(agreed) : agreed;

    /// <inheritdoc cref="FederatedRecipe.DefaultsAlone"/>
    public Hyperparameters DefaultsAlone(ModelDescription agreed, int rows) =>
        recipe.DefaultsAlone?.Invoke(agreed, rows, Lora is not null) ?? recipe.Defaults;

    public override ModelDescription Agree(PooledStatistics? statistics)
    {
        if (statistics is not null && inherited is not null && SharedPreprocessing.HasUnusedColumns(inherited))
        {
            TablePreprocessor pooled = ColumnPooling.FitScales(Completed, statistics, mayBeSkewed: false, growsTrees: true, MinimumGroups);
            inherited = SharedPreprocessing.RestoreUnusedColumns(inherited, pooled);
        }

        if (statistics is not null && inherited is not null && !SharedPreprocessing.Meets(inherited, MinimumGroups))
        {
            TablePreprocessor pooled = ColumnPooling.FitScales(Schema, statistics, mayBeSkewed: false, growsTrees: true, MinimumGroups);
            inherited = SharedPreprocessing.Clean(inherited, pooled);
            if (WithholdsCategories) inherited = SharedPreprocessing.WithholdCategories(inherited, pooled);
        }

        ModelDescription agreed = inherited ?? recipe.Describe(
            statistics is null ? null : ColumnPooling.Fit(Completed, statistics, recipe.IsLinear, Learner is not null, MinimumGroups));
        if (sites?.Architecture is { } architecture) agreed = agreed with { Architecture = architecture };
        if (sites?.Pixels is { } scaling) agreed = scaling.ApplyTo(agreed);
        agreed = FederatedFloor.Apply(agreed, Schema, FloorsAtZero ? statistics : null, MinimumGroups);
        Adopt(agreed, own: null);
        if (CountsGroups && statistics is not null && inherited is null) agreed = SharedPreprocessing.Mark(agreed, MinimumGroups);
        if (findsEmptyCells && statistics is not null && inherited is null) agreed = EmptyCells.Mark(agreed, Completed, statistics);
        return Options.Threshold is null ? agreed : agreed.WithTarget(agreed.ReadTarget().DecidingAt(Options.Threshold));
    }

    /// <summary>Chooses the loss that suits the agreed target of a regression.</summary>
    /// <param name="agreed">The result of <see cref="Agree"/>.</param>
    /// <param name="own">Limits the extreme values that the statistics have not seen, such as those of a site that joined late.</param>
    public void Adopt(ModelDescription agreed, Target? own)
    {
        if (!Schema.HasTarget || Schema.Target.Type != ColumnType.Number || recipe.LossFor is null) return;
        Target target = agreed.ReadTarget();
        loss = recipe.LossFor(target.Low is null ? target with { Low = own?.Low, High = own?.High } : target);
    }

    public override nn.Module<Tensor, Tensor> CreateModel(ModelDescription? agreed, long seed) => CreateAdapted(
        chosen =>
        {
            random.manual_seed(chosen);
            return recipe.CreateModel is { } create ? PretrainedChoice.Opening(() => create(agreed!)) : task.CreateModel(agreed!);
        },
        seed);

    public override LoraOptions Configure(LoraOptions lora) => recipe.ConfigureLora(lora);

    public override LocalTraining LocalDefaults(string optimizer) => new(Defaults.Epochs, Defaults.BatchSize, optimizer switch
    {
        LocalTraining.Sgd => recipe.SgdRate,
        "momentum" => recipe.SgdRate / 5,
        _ => (Lora is null ? null : recipe.LoraRate) ?? Defaults.LearningRate,
    })
    {
        WeightDecay = OptimizerChoice.DecouplesDecay(optimizer) && Privacy is null ? recipe.AdamWDecay : null,
        MaxGradientNorm = Privacy is null ? recipe.MaxGradientNorm : null,
    };

    protected override ModelDescription DescribeWithoutData()
    {
        if (inherited is not null || Plan is null) return inherited ?? recipe.Describe(null);
        PooledStatistics none = SimulatedStatistics.Compute(Plan, []);
        return recipe.Describe(ColumnPooling.FitScales(Completed, none, mayBeSkewed: false, growsTrees: false, MinimumGroups));
    }

    /// <exception cref="UsageException">The job has a pretrained image model whose weights some party would lack.</exception>
    private void CheckWeights(FederatedJob job)
    {
        if (recipe.LacksWeights && job.Spec.InitFrom is null)
        {
            throw new UsageException($"--model {Model} names only an architecture: pass the file of its pretrained weights as --model");
        }

        if (Schema.Image is not null && Options.Pretrained is not null && job.Lora is not null)
        {
            throw new UsageException("--lora sends sites no base model, so it cannot be used with a pretrained ResNet");
        }
    }
}
