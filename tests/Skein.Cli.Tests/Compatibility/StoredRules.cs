namespace Skein.Cli.Tests;

/// <summary>Gives <c>skein train</c> in this process the data rules of a stored run, as a launcher passes them to its workers.</summary>
internal sealed class StoredRules : IDisposable
{
    /// <param name="version">The rules; null for today's.</param>
    public StoredRules(int? version) =>
        Environment.SetEnvironmentVariable(JobSpec.StoredVariable, version is null ? null : new JobSpec { DataRules = version }.ToJson());

    public void Dispose() => Environment.SetEnvironmentVariable(JobSpec.StoredVariable, null);
}
