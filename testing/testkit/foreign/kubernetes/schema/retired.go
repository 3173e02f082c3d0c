package main

// retiredFields has, for each message, the fields that Kubernetes 1.37 stores and the module lacks. Kubernetes never uses
// their numbers again, so their names stay in the table.
var retiredFields = map[string][]string{
	"PodStatus": {
		"21:nodeAllocatableResourceClaimStatuses:[]NodeAllocatableResourceClaimStatus",
		"22:volumeHealth:[]PodVolumeHealth",
	},
}

// retiredMessages are the lines of the messages that only those fields contain.
var retiredMessages = []string{
	"NodeAllocatableMappedResources 1:name:string 2:quantity:quantity!",
	"NodeAllocatableOverheadResources 1:name:string 2:perPod:quantity 3:perContainer:quantity",
	"NodeAllocatableResourceClaimStatus 1:resourceClaimName:string 2:containers:[]string " +
		"4:mapping:[]NodeAllocatableMappedResources 5:overhead:[]NodeAllocatableOverheadResources",
	"PodVolumeHealth 1:name:string 2:healthConditions:[]VolumeHealthCondition 3:lastTransitionTime:time",
}
