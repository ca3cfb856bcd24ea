using Skein.Jobs.Records;

/// <summary>The runtime finds this class by name, and calls it before <c>Main</c> in a <see cref="ProgramWorker"/> process.</summary>
internal static class StartupHook
{
    public static void Initialize() => ProgramWorker.RunIfAsked();
}
