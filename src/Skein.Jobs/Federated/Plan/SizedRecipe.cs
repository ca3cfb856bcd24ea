using Skein.Federated.Privacy;

namespace Skein.Jobs.Federated.Plan;

/// <summary>A recipe that replaces a table's classic one for small devices or for noise. <see cref="TableRecipes"/> has them.</summary>
/// <remarks>
/// The classic recipe trains the model for 20 rounds of <c>fedavg</c>, each with two epochs of Adam in batches of 32. These options
/// select it: <c>--optimizer</c>, <c>--lora</c>, and a <c>--strategy</c> that the sized recipe does not use. So do <c>--local-epochs</c>
/// and <c>--batch-size</c> where a client would send one gradient, because they ask for local steps. A coordinator without
/// <c>--device-samples</c> assumes small devices from 50 <c>--clients</c>.
/// </remarks>
/// <param name="Model">The model that it suits.</param>
/// <param name="Local">A client's training in one round.</param>
/// <param name="Defaults">The rounds and the server's optimizer.</param>
/// <param name="Reason">The explanation in the plan.</param>
internal sealed record SizedRecipe(string Model, Hyperparameters Local, FederationDefaults Defaults, string Reason)
{
    private const string ChoiceName = "sized-recipe";

    /// <summary>
    /// Whether each client sends one gradient. Its local rate then only scales that gradient to the clipping norm, so
    /// <c>--learning-rate</c> sets the rate of the server, which takes the step.
    /// </summary>
    public bool StepsOnServer { get; init; }

    /// <summary>Returns a job's recipe, or null for the classic one. A stored run keeps its choice, whatever the sizes are now.</summary>
    public static SizedRecipe? Choose(FederatedJob job, FederatedTask task, ResolvedValues values)
    {
        if (task.SmallModel is null) return null;
        ResolvedGroup resolved = values.Open("sizing", $"{job.Privacy.Scope}", FindOption(job, countsRate: true), job.Model);
        string model = job.Model ?? resolved.Choose("sized-model", TableRecipes.ChooseModel(job, task));
        bool isSmall = model == task.SmallModel;
        bool suits = job.Privacy.Scope switch
        {
            null => job.Size.IsFleet,
            PrivacyScope.Samples => isSmall && job.Size.Samples is not null,
            _ => true,
        };
        bool isChosen = resolved.Choose(ChoiceName, suits && FindClassicOption(job) is null);
        return isChosen ? TableRecipes.Create(job, model, isSmall) : null;
    }

    /// <summary>Returns the default model of a job with the classic recipe. An option that selects that recipe keeps the model.</summary>
    public static string ChooseClassicModel(FederatedJob job, FederatedTask task, ResolvedValues values)
    {
        // A stored run has its model, unless its release always took the task's. LoRA and an initial model need their own layers.
        bool isNew = values.FindStored(ChoiceName) is null && job is { Lora: null, Spec.InitFrom: null };
        bool keepsModel = isNew && task.SmallModel is not null && FindClassicOption(job) is not null;
        return keepsModel ? TableRecipes.ChooseModel(job, task) : task.Model;
    }

    /// <summary>Returns an option that the sized recipe cannot follow, and that so selects the classic one; or null.</summary>
    public static string? FindClassicOption(FederatedJob job)
    {
        // Beside a server's optimizer and its rate, --learning-rate asks for local steps.
        bool namesServer = job.Privacy.Scope != PrivacyScope.Samples && job.GivenStrategy is not null;
        return FindOption(job, countsRate: namesServer);
    }

    private static string? FindOption(FederatedJob job, bool countsRate)
    {
        bool takesLocalSteps = job.Privacy.Scope == PrivacyScope.Samples;
        string[] suited = takesLocalSteps ? [FederatedJob.DefaultStrategy] : [TableRecipes.NetworkStrategy, TableRecipes.LinearStrategy];
        if (job.GivenStrategy is { } given && !suited.Contains(given.Split(':')[0])) return "--strategy";
        if (job.Lora is not null) return "--lora";
        string[] ofSteps = takesLocalSteps ? [] : ["--local-epochs", "--batch-size"];
        string[] ofRate = countsRate ? ["--learning-rate"] : [];
        return Array.Find(["--optimizer", .. ofRate, .. ofSteps], job.Spec.Has);
    }
}
