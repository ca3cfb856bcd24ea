using Skein.Collectives.Rendezvous;

namespace Skein.Jobs.Settings;

/// <summary>Applies the checkpoint options of <c>skein launch</c> to the <c>skein train</c> that it starts.</summary>
internal static class LauncherCheckpointOptions
{
    private const string DirectoryVariable = "SKEIN_CHECKPOINT_DIR";

    /// <summary>Returns the job with the launcher's options where it has none of its own, and hides them from trainers.</summary>
    /// <exception cref="UsageException">A variable's value is invalid.</exception>
    public static JobSpec Take(JobSpec spec)
    {
        if (!LauncherEnvironment.HasRank() || Read(DirectoryVariable) is not { } directory) return spec;
        // The trainers of folds would write into the job's own folder.
        Environment.SetEnvironmentVariable(DirectoryVariable, null);
        spec = Fill(spec, "--checkpoint-dir", IsInLaunchersRun(directory) ? null : directory);
        spec = Fill(spec, "--checkpoint-every", Read("SKEIN_CHECKPOINT_EVERY"));
        spec = Fill(spec, "--checkpoint-interval", Read("SKEIN_CHECKPOINT_INTERVAL"));
        spec = Fill(spec, "--keep", Read("SKEIN_CHECKPOINT_KEEP"));
        return Read("SKEIN_RESUME") == "1" ? spec with { Resume = true } : spec;
    }

    private static JobSpec Fill(JobSpec spec, string name, string? value)
    {
        if (value is null) return spec;
        if (JobOption.Get(name).TextIn(spec) is not { } own) return spec.With(name, value);
        if (own != value && LaunchSettings.SpeaksForJob)
        {
            Messages.Report($"the launcher's {name} is {value}, but that of skein train is {own}, which applies");
        }

        return spec;
    }

    // The launcher names a folder even if the user has not.
    private static bool IsInLaunchersRun(string directory)
    {
        if (RunUrl.OfLauncher is { } url) return directory == $"{url}/{RunFiles.CheckpointFolder}";
        return RunFiles.LauncherDirectory is { } run && directory == Path.Combine(run, RunFiles.CheckpointFolder);
    }

    private static string? Read(string variable) => Environment.GetEnvironmentVariable(variable) is { Length: > 0 } value ? value : null;
}
