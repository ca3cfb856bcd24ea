namespace Skein.Jobs.Specification;

/// <summary>Whether the hosts of one job may differ in an option. <c>SharedOptions</c> compares them by this declaration.</summary>
internal enum Locality
{
    /// <summary>The hosts are compared. Every option has this locality unless it declares another.</summary>
    Job,

    /// <summary>Each host has its own value, unless the job's strategy makes a collective depend on it.</summary>
    Host,

    /// <summary>Describes the files. With <c>--local-data</c>, each host has its own value, and otherwise the hosts are compared.</summary>
    Files,

    /// <summary>
    /// The ranks of a process group copy the first rank's value, so some differences are harmless. <c>RankOptions</c> compares the others.
    /// </summary>
    FirstRank,

    /// <summary>The coordinator of parameter servers passes the value on, so their workers need not repeat it.</summary>
    Servers,
}
