using Skein.Core;
using Skein.Workloads.Language;
using Skein.Workloads.Trained;

namespace Skein.Jobs.Settings;

/// <summary>Finds the workload and the model that a job names.</summary>
internal static class WorkloadChoice
{
    /// <summary>The workload of a job that names none.</summary>
    public const string Default = "digits";

    /// <summary>Returns a built-in or registered workload.</summary>
    /// <exception cref="UsageException">There is none of that name; the message lists the choices.</exception>
    public static Workload Find(string name)
    {
        string[] names = [.. Workload.All.Concat(Workload.Registered).Select(static known => known.Name)];
        if (!names.Contains(name)) WorkerEvents.Report(WorkerEventKind.UnknownWorkload);
        return Workload.Find(Usage.OneOf("workload", name, names))!;
    }

    /// <summary>Returns the name of one of a workload's models; null selects the first.</summary>
    /// <exception cref="UsageException">There is none of that name; the message lists the choices.</exception>
    public static string ModelOf(Workload workload, string? name) =>
        Usage.OneOf($"model of {workload.Name}", name ?? workload.Models[0].Name, workload.Models.Select(static known => known.Name));

    /// <summary>Returns a job's task, the outline of any network, and the model's name or absolute path. Loads no data.</summary>
    internal static (LearningTask Task, Workload? Network, string Model) Of(JobSpec spec)
    {
        LearningTask task = DataChoice.NamesData(spec) ? DataChoice.TaskOf(spec) : new NamedTask(Named(spec));
        Workload? network = PretrainedChoice.Opening(() => task.Check(spec.ToTaskOptions(ReadingGroup.Alone)));
        // No task has settings, so this refuses any.
        if (DataChoice.NamesData(spec)) network?.With(spec.Set);
        string[] own = network is null ? [task.Traits.Learner!.Value.Model] : [.. network.Models.Select(static known => known.Name)];
        return (task, network, Usage.OneOf(
            $"model of {task.Name}", PretrainedChoice.PathOf(spec) ?? spec.Model ?? own[0],
            own.Concat(TaskRegistry.AlternativesTo(task).Select(static other => other.Name))));
    }

    private static Workload Named(JobSpec spec)
    {
        Workload workload = Find(spec.Workload ?? Default).With(spec.Set);
        IEnumerable<string> refused = DataChoice.Options.Except(workload.Language is null ? [] : TextWindows.Options);
        if (refused.FirstOrDefault(spec.Has) is { } option)
        {
            throw new UsageException(
                $"{option} applies only to your own data, and {workload.Name} is a workload: name a file, such as ./data.csv");
        }

        if (Directory.Exists(spec.Model) && workload.Models.All(known => known.Name != spec.Model))
        {
            throw new UsageException(
                $"--model {spec.Model} is fine-tuned on your own data, and {workload.Name} is a workload: name a file");
        }

        string model = ModelOf(workload, spec.Model);
        if (workload.Language is not null)
        {
            DataChoice.OpenSources(spec);
            return workload.WithLanguage(
                model, new() { TextFile = spec.Text, Encoding = spec.TextEncoding, Tokenizer = spec.Tokenizer, Context = spec.Context });
        }

        return DataChoice.LanguageOptions.FirstOrDefault(spec.Has) is { } given
            ? throw new UsageException($"{given} applies only to language models, and {workload.Name} is not one")
            : workload;
    }
}
