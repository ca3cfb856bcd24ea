using Xunit.Sdk;
using Xunit.v3;

// What is measured in here is measured alone: ./test runs nothing beside it.
[assembly: Parallelization(Mode = ParallelMode.None)]

// The quick part does not start this project.
[assembly: Trait("Tier", "Full")]
